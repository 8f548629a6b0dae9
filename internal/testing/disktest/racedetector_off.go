//go:build !race

package disktest

// Race reports whether the race detector is enabled.
const Race = false
