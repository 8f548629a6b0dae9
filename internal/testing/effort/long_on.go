//go:build long

package effort

// Long reports whether the build tag long is set.
const Long = true
