// Package effort tells a test how much work to do. There are three levels:
//
//	go test -short ./...      a few seconds, without subprocesses
//	go test ./...             less than a minute, with nothing but Go
//	go test -tags long ./...  everything, which may need other programs or root
//
// A test that can do more or less of the same work calls Pick. A test that is always slow, or needs another program,
// belongs in a file with the build tag long.
package effort

import "testing"

// Pick returns the argument for the current level. It must not be called before the flags are parsed.
func Pick[T any](short, normal, long T) T {
	switch {
	case testing.Short():
		return short
	case Long:
		return long
	}
	return normal
}

// SkipIfShort skips a test that takes more than about a tenth of a second of CPU time, or waits for seconds.
func SkipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("too slow for -short")
	}
}
