package identity

// CheckDataDir does nothing, because members do not run on Windows.
func CheckDataDir(string) error { return nil }
