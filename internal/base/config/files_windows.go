package config

// FileLimit returns an error saying that members do not run on Windows. It is the first OS-specific function that a
// starting member calls.
func FileLimit() (uint64, error) {
	return 0, usageError("members run only on Linux and macOS; on Windows, use the client commands (pontoon help)")
}
