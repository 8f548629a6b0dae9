package identity

// CheckDataDir does nothing, because members do not run on Windows.
func CheckDataDir(string) error { return nil }

// InspectDataDir does nothing either.
func InspectDataDir(string) error { return nil }
