//go:build !race

package effort

// Race reports whether the race detector is enabled.
const Race = false
