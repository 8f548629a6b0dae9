//go:build race

package effort

// Race reports whether the race detector is enabled. It makes tests slower, and finds nothing in
// tests that run in a single goroutine, so these can do less then.
const Race = true
