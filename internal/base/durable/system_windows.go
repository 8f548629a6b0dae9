package durable

import "io/fs"

// syncAll does nothing, because Windows has no such call for ordinary users.
func syncAll() {}

// checkLinkOwner accepts all links, because creating one requires a privilege on Windows.
func checkLinkOwner(string, fs.FileInfo) error { return nil }
