//go:build race

package kv

// raceEnabled: the race detector adds to what is allocated.
const raceEnabled = true
