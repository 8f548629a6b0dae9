package api

// Applied is the response to POST /v1/apply.
type Applied struct {
	// Revision is the revision at which the keys matched the source. In a dry run, it is the revision that the source
	// was compared with.
	Revision int64 `json:"revision"`
	// Guard identifies Changes and the export, without revealing anything about the values. Only a dry run has it.
	Guard string `json:"guard,omitempty"`
	// Changes has all keys that differed, in ascending order. It includes values only in a dry run.
	Changes []KeyChange `json:"changes"`
}

// KeyChange is the change of one key in [Applied].
type KeyChange struct {
	Before *Entry `json:"before,omitempty"` // nil if the key is created
	After  *Entry `json:"after,omitempty"`  // nil if the key is deleted
}

// Key returns the key that changes.
func (c *KeyChange) Key() string {
	if c.After != nil {
		return c.After.Key
	}
	return c.Before.Key
}
