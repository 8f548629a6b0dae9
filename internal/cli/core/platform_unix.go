//go:build unix

package core

// These parts of messages depend on the operating system.
const (
	EndOfInputKeys  = "Ctrl-D"
	TempDirVariable = "TMPDIR"
)
