package core

// These parts of messages depend on the operating system.
const (
	EndOfInputKeys  = "Ctrl-Z on a new line, followed by Enter"
	TempDirVariable = "TMP"
)
