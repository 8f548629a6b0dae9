package identity

import "io/fs"

// CheckDataDir does nothing, because members do not run on Windows.
func CheckDataDir(string) error { return nil }

// InspectDataDir does nothing, because members do not run on Windows.
func InspectDataDir(string) error { return nil }

func recheckDataDir(string, fs.FileInfo) error { return nil }
