// Package mirror copies changes from one cluster (the source) to another (the target), so that both have the same keys,
// revisions and leases. Either cluster can be etcd or Pontoon. The user guide is docs/move-from-etcd.md.
//
// The target starts from a snapshot of the source. The mirror then watches the source, and writes each revision to the
// target as one transaction. As long as nothing else changes the target, the transaction gets the same revision there.
// For this reason, the target's leases must not expire: their keys are deleted only when the source deletes them.
//
// The mirror has no state of its own: it resumes after the target's current revision. But equal revisions do not prove
// equal data, so it compares all keys at the start, at the end, and whenever the target has an unexpected revision.
//
//	mirror.go   the steps: resume, follow, finish
//	watch.go    reads revisions from the source
//	apply.go    writes them to the target
//	once.go     keeps delayed requests from taking effect
//	compare.go  compares all keys
//	leases.go   creates, renews and revokes the target's leases
//	cluster.go  the connection to a cluster
//	errors.go   which errors are temporary, and hints for the others
package mirror

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"pontoon/internal/base/wait"
)

// Intervals, in ticks.
const (
	quietTicks    = 8   // without a write in the source, before the mirror may finish
	progressTicks = 8   // between progress messages
	cleanupTicks  = 120 // between searches for leases that have ended in the source
)

// Options configure Run.
type Options struct {
	Source, Target Endpoint
	Progress       io.Writer     // receives lines of text for the user
	Tick           time.Duration // between retries, and between checks of both clusters; DefaultTick except in tests
	AllowAnonymous bool          // accept a target without authentication even if the source requires it
}

// DefaultTick is short enough to renew leases with the minimum TTL, which is 2 seconds.
const DefaultTick = 250 * time.Millisecond

// Result describes the data that both clusters had at the final comparison. Keys may have expired since.
type Result struct {
	Revision int64 `json:"revision"`
	Keys     int   `json:"keys"`
	Leases   int   `json:"leases"`
}

type mirror struct {
	Options
	source, target *cluster
	stop           <-chan struct{}

	revision int64          // at which both clusters are known to be equal, or 0 before the first comparison
	leases   map[int64]bool // some of the leases that the target has
	oneByOne bool           // the target accepts only one revision per request
	result   *Result        // of the final comparison; nil until then, and after a later write

	unanswered int64 // the revision of an unanswered request to etcd that needs a fence; zero if there is none

	mu struct {
		sync.Mutex        // guards Progress, to which keepLeases also writes
		reported   string // the last progress message
	}
}

// Run waits for the target, and copies changes until stop is closed and the source has stopped changing. It returns
// a nil error only if the clusters are equal at that point. It retries after member and network failures, and returns
// an error with a hint for anything else. Canceling ctx aborts it; a later Run can resume.
func Run(ctx context.Context, stop <-chan struct{}, o Options) (r Result, err error) {
	m := &mirror{Options: o, stop: stop}
	m.source, err = connect("source", o.Source)
	if err != nil {
		return r, err
	}
	defer m.source.close()
	m.target, err = connect("target", o.Target)
	if err != nil {
		return r, err
	}
	defer m.target.close()
	if err := m.source.probe(ctx); err != nil {
		return r, withHint(err)
	}

	var renewer sync.WaitGroup
	defer renewer.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	renewer.Go(func() { cancel(m.keepLeases(ctx)) })
	r, err = m.run(ctx)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return r, withHint(err)
}

// run resumes after each temporary failure.
func (m *mirror) run(ctx context.Context) (r Result, err error) {
	for {
		if err = m.resume(ctx); err == nil {
			r, err = m.follow(ctx)
		}
		if !isTemporary(err) {
			return r, err
		}
		if m.revision == 0 && m.stopping() {
			return r, fmt.Errorf("stopped before anything was copied: %w", err)
		}
		m.report("%v; trying again", err)
		if err := wait.Sleep(ctx, m.Tick); err != nil {
			return r, err
		}
	}
}

// resume determines the revision after which to continue, and checks that the target has the right data.
func (m *mirror) resume(ctx context.Context) error {
	m.leases = map[int64]bool{}
	m.result = nil
	target, err := m.target.header(ctx)
	if err != nil {
		return err
	}
	source, err := m.source.header(ctx)
	switch {
	case err != nil:
		return err
	case source.ClusterId == target.ClusterId:
		return errors.New("the source and the target have the same cluster ID; check --from and --to")
	case target.Revision > source.Revision:
		return fmt.Errorf("the target is at revision %d, ahead of the source (%d); unless --from and --to are swapped, %s",
			target.Revision, source.Revision, whyDiffer)
	case target.Revision == m.revision:
		return nil
	}

	if err := m.checkAuth(ctx); err != nil {
		return err
	}
	keys, err := m.compare(ctx, target.Revision)
	if err != nil {
		return err
	}
	m.revision = target.Revision
	m.report("the target has the same %d keys at revision %d", keys, m.revision)
	return nil
}

// checkAuth returns an error if the source requires authentication and the target does not.
func (m *mirror) checkAuth(ctx context.Context) error {
	if m.AllowAnonymous {
		return nil
	}
	required, err := m.source.requiresAuth(ctx)
	if err != nil || !required {
		return err
	}
	required, err = m.target.requiresAuth(ctx)
	if err != nil || required {
		return err
	}
	return errors.New("the source requires authentication, but the target serves its keys to everyone; " +
		"enable authentication on the target, or accept this with --allow-anonymous")
}

// follow copies changes until the mirror has finished, or a request fails.
func (m *mirror) follow(ctx context.Context) (Result, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := startWatch(ctx, m.source, m.revision+1)
	tickC := time.Tick(m.Tick)
	ticks := 0
	lastWrite := 0 // the value of ticks at the latest write
	for {
		select {
		case first, open := <-w.revisions:
			if !open {
				return Result{}, w.err
			}
			limit := maxWaiting
			if m.oneByOne {
				limit = 1
			}
			revisions := w.take(first, limit)
			if err := m.apply(ctx, revisions); err != nil {
				return Result{}, err
			}
			// Leases continue to expire when all clients are stopped, so expiries must not keep the mirror from
			// finishing.
			if slices.ContainsFunc(revisions, func(r revision) bool { return !r.isExpiry() }) {
				lastWrite = ticks
				m.result = nil
			}
		case <-tickC:
			ticks++
			caughtUp, err := m.check(ctx, ticks)
			if err != nil {
				return Result{}, err
			}
			switch {
			case caughtUp && m.result != nil:
				return *m.result, nil
			case caughtUp && m.stopping() && ticks-lastWrite > quietTicks:
				if err := m.finish(ctx); err != nil {
					return Result{}, err
				}
			}
		}
	}
}

// check does the periodic work, and reports whether the target has all changes.
func (m *mirror) check(ctx context.Context, ticks int) (caughtUp bool, err error) {
	target, err := m.target.header(ctx)
	if err != nil {
		return false, err
	}
	if target.Revision != m.revision {
		return false, errTargetMoved
	}
	source, err := m.source.header(ctx)
	if err != nil {
		return false, err
	}

	behind := source.Revision - m.revision
	if ticks%progressTicks == 1 {
		if m.stopping() {
			m.report("revision %d, %d behind; waiting until the source stops changing (Ctrl-C aborts)", m.revision, behind)
		} else {
			m.report("revision %d, %d behind the source", m.revision, behind)
		}
	}
	if ticks%cleanupTicks == 0 {
		_, err = m.revokeEndedLeases(ctx)
	}
	return behind == 0, err
}

// finish compares all keys, makes the leases equal, and sets m.result. The source may change in the meantime.
func (m *mirror) finish(ctx context.Context) error {
	if err := m.fence(ctx); err != nil {
		return err
	}
	keys, err := m.compare(ctx, m.revision)
	if err != nil {
		return err
	}
	leases, err := m.syncLeases(ctx)
	if err != nil {
		return err
	}
	m.result = &Result{Revision: m.revision, Keys: keys, Leases: leases}
	return nil
}

func (m *mirror) stopping() bool {
	select {
	case <-m.stop:
		return true
	default:
		return false
	}
}

// report prints a progress message, unless it repeats the previous one.
func (m *mirror) report(format string, args ...any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if line := fmt.Sprintf(format, args...); line != m.mu.reported {
		m.mu.reported = line
		fmt.Fprintln(m.Progress, line)
	}
}
