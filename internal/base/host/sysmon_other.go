//go:build !linux

package host

// ReduceWakeups does nothing on this system, which has no inherited timer slack.
func ReduceWakeups() error { return nil }
