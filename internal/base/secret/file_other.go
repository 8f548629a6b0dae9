//go:build !unix

package secret

import "os"

// openWithoutWaiting calls os.Open, because opening a pipe waits for a writer only on Unix.
func openWithoutWaiting(name string) (*os.File, error) { return os.Open(name) }
