package host

// CheckWritable does nothing, because members do not run on Windows.
func CheckWritable(string) error { return nil }
