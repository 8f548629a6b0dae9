package config

// FileLimit is the first function that needs the operating system when a member starts.
func FileLimit() (uint64, error) {
	return 0, usageError("members run only on Linux and macOS; on Windows, use the client commands (pontoon help)")
}
