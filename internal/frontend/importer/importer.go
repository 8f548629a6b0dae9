// Package importer writes the lines of an export (see package backupfile) to the store. [Run] is a plain import.
// Package restore uses the same [Import], and adds its own steps between the chunks.
//
//	importer.go  a plain import, and what it needs from its request
//	chunk.go     reads lines into chunks, and writes each chunk with one command
//	error.go     tells the client where an import has stopped
package importer

import (
	"errors"
	"io"
	"math/rand/v2"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
)

// Mode says how the lines are grouped into commands.
type Mode uint8

const (
	// Streamed imports can have any length, because they need memory only for one chunk and one line. An error names
	// the first line that was not applied, or may not have been.
	Streamed Mode = iota

	// OnePiece imports are read and checked as a whole, and become one command. If any line is invalid, nothing is
	// applied, and the idempotency key can still be used.
	OnePiece

	// Atomic is like OnePiece, but all changes have the same revision.
	Atomic
)

// Options are what the client has asked for.
type Options struct {
	Mode           Mode
	IdempotencyKey *kv.IdempotencyKey // must be nil for a streamed import
	CreateOnly     bool               // keeps the keys that exist
	AllowAnonymous bool               // accepts protected entries even if everyone could then read them
}

// Target is the store, as the request with the import may use it.
type Target struct {
	Request *frontend.Request // must be authorized
	Store   frontend.Store

	// Execute executes a command with the client's rights, as frontend.Request.Execute does.
	Execute func(kv.Command) (kv.Result, error)
	// BeforeWait is called before each command and each read. It may give that wait a deadline of its own.
	BeforeWait func()
	// Reserve counts memory as part of the request until it ends. A negative number releases memory.
	Reserve func(bytes int) error
}

// ErrBodyStopped must be wrapped by the errors of a source that ends because its client has stopped sending.
var ErrBodyStopped = errors.New("the body ended early")

// Run imports the entries and deletes in src, within the limits for ordinary writes. It ignores tokens.
func Run(t Target, src io.Reader, o Options) (api.Imported, error) {
	limits := backupfile.Limits{
		KeyBytes:   t.Request.Limits.MaxKeyBytes,
		ValueBytes: t.Request.Limits.MaxValueBytes,
		MinTTL:     kvjson.MinTTL,
		MaxTTL:     kvjson.MaxTTL,
	}
	im := &Import{
		Target:        t,
		Options:       o,
		Lines:         backupfile.NewReader(src, backupfile.Options{Limits: limits, Reserve: t.Reserve}),
		Series:        NewSeries(),
		OnProtected:   func() error { return t.AcceptProtected(o) },
		OnToken:       func(*backupfile.Line) error { return nil },
		HowToContinue: continueFromLine,
	}
	for im.ReadChunk() {
		if err := im.WriteChunk(); err != nil {
			return api.Imported{}, err
		}
	}
	return im.Finish()
}

// NewSeries returns a random value for Import.Series. It is never zero.
func NewSeries() uint64 { return max(rand.Uint64(), 1) }

// Propose executes one command of the import.
func (t *Target) Propose(command kv.Command) (kv.Result, error) {
	t.BeforeWait()
	return t.Execute(command)
}

// Read calls f with the current state.
func (t *Target) Read(kind replica.ReadKind, f func(*kv.View) error) error {
	t.BeforeWait()
	ctx, cancel := t.Request.WithDeadline()
	defer cancel()
	return t.Store.Read(ctx, frontend.ReadOptions{}, kind, f)
}

// AcceptProtected calls CheckProtection, unless the options allow anonymous access.
func (t *Target) AcceptProtected(o Options) error {
	if o.AllowAnonymous {
		return nil
	}
	t.BeforeWait()
	return CheckProtection(t.Request, t.Store)
}

// CheckProtection returns errs.Unprotected if the cluster would serve protected entries (see package backupfile) to
// clients without credentials. A backup's own tokens do not count, because they are created after the keys.
func CheckProtection(r *frontend.Request, s frontend.Store) error {
	return r.View(s, frontend.ReadOptions{}, replica.ShortRead, func(v *kv.View) error {
		if !backupfile.ProtectsKeys(v.State(), r.Access.AlwaysAuthenticates()) {
			return errs.Unprotected
		}
		return nil
	})
}
