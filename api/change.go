package api

// StreamJSON appends the event to dst as a JSON object. For spill, see [Entry.StreamJSON].
func (e *Event) StreamJSON(dst []byte, spill func([]byte) []byte) []byte {
	dst = appendString(append(dst, `{"type":`...), e.Type)
	dst = e.Entry.StreamJSON(append(dst, `,"entry":`...), spill)
	if e.Prev != nil {
		dst = e.Prev.StreamJSON(append(dst, `,"prev":`...), spill)
	}
	return append(dst, '}')
}
