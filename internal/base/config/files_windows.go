package config

// FileLimit returns an error that says that members do not run on Windows. It is the first function that depends on the
// operating system when a member starts.
func FileLimit() (uint64, error) {
	return 0, usageError("members run only on Linux and macOS; on Windows, use the client commands (pontoon help)")
}
