package api

// AppendJSON appends the event to dst as a JSON object.
func (e *Event) AppendJSON(dst []byte) []byte { return e.StreamJSON(dst, nil) }

// StreamJSON is AppendJSON with bounded memory; see [Entry.StreamJSON].
func (e *Event) StreamJSON(dst []byte, spill func([]byte) []byte) []byte {
	dst = AppendString(append(dst, `{"type":`...), e.Type)
	dst = e.Entry.StreamJSON(append(dst, `,"entry":`...), spill)
	if e.Prev != nil {
		dst = e.Prev.StreamJSON(append(dst, `,"prev":`...), spill)
	}
	return append(dst, '}')
}
