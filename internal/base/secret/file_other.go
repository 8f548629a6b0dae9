//go:build !unix

package secret

import "os"

// openWithoutWaiting needs no flag here, because only Unix waits for the writer of a pipe.
func openWithoutWaiting(name string) (*os.File, error) { return os.Open(name) }
