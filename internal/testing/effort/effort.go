// Package effort tells a test how much work to do. There are two levels:
//
//	go test ./...             one or two minutes, with nothing but Go
//	go test -tags long ./...  everything, which may need other programs or root
//
// A test that can scale its workload up or down calls Pick. A test that is always slow, measures real time or needs
// another program belongs in a file with the build tag long. Tests also run with the race detector, unless they call
// Sequential.
package effort

// Pick returns the argument for the current level. With the race detector, which makes tests many times slower, it
// always returns normal.
func Pick[T any](normal, long T) T {
	if Long && !Race {
		return long
	}
	return normal
}
