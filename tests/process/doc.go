// Package process tests members and the command line as real processes: flags, signals, restarts, membership
// changes, damaged files, TLS and upgrades.
package process
