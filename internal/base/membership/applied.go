package membership

// Applied is the result of a committed change. It is the same on every member.
type Applied struct {
	Index  uint64 // of its log entry
	Change TableChange
	Table  *Table // after the change
	Err    error  // if not nil, the change was rejected, and Table is unchanged
}
