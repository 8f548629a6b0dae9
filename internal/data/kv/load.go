package kv

import (
	"errors"
	"fmt"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// Loader creates a state from the leases and changes of another store.
type Loader struct{ state *State }

// loadedHistory is how many bytes of history a loader keeps, so that watches can resume. All members must load the same
// state, so the limit cannot depend on a member's memory, and must suit a member that has little. The cluster then
// adjusts the limit.
const loadedHistory = 32 << 20

// NewLoader returns a loader for a state whose history begins after the revision compacted.
func NewLoader(compacted int64) *Loader {
	s := NewClusterState()
	s.history = history.NewRecorder(history.Retention{
		Compacted: compacted,
		Oldest:    compacted,
		Limits:    history.DefaultLimits,
	})
	return &Loader{s}
}

// AddLease adds a lease, which starts to run at the next clock advance. Leases must be added before their keys.
func (l *Loader) AddLease(id int64, ttl time.Duration) error {
	if err := errors.Join(checkLease(id), checkTTL(ttl)); err != nil {
		return err
	}
	l.state.leases.set(lease{id: id, ttl: ttl.Milliseconds(), by: Anonymous})
	return nil
}

// AddUser adds a user, or the result of NewRole.
func (l *Loader) AddUser(t Token) error {
	if err := t.Validate(); err != nil {
		return err
	}
	if l.state.addToken(t, 0) != NotRefused {
		return fmt.Errorf("there can be at most %d users and roles, with a total size of at most %d MiB",
			MaxTokens, MaxTokenBytes>>20)
	}
	l.state.tokens.revision++
	return nil
}

// EnableAuth makes the state require tokens.
func (l *Loader) EnableAuth() { l.state.tokens.required = true }

// Add adds a change. Revisions must not decrease. Up to the revision compacted, changes can be missing if later ones
// have replaced them. Prev is not used. Add copies the value.
func (l *Loader) Add(e *history.Event) error {
	s := l.state
	if e.Revision > s.revision+1 {
		l.finishRevision()
		s.revision = e.Revision - 1
	}
	if e.Deleted {
		if _, exists := s.Get(e.Entry.Key); exists {
			s.deleteKey(e.Entry.Key)
		}
		return nil
	}
	if err := errors.Join(checkPut(e.Entry.Key, 0, e.Entry.Lease), checkValue(e.Entry.Value)); err != nil {
		return err
	}
	r := record.New(&e.Entry)
	if err := record.Check(r.Bytes()); err != nil {
		return err
	}
	s.setRecord(r)
	return nil
}

// Memory returns the memory that the state needs so far; see State.Memory.
func (l *Loader) Memory() int64 { return l.state.Memory() }

// finishRevision completes the current revision.
func (l *Loader) finishRevision() {
	s := l.state
	s.finishRevision(history.AuthorUnknown)
	retention := s.history.Retention()
	s.history.Drop(retention.Compacted) // events that are older than the history

	retention.Limits.Total = s.Memory() + loadedHistory
	s.history.SetLimits(retention.Limits)
	s.history.Archive(s.Memory())
	for {
		to, overflows := s.history.Overflow(s.Memory())
		if !overflows {
			return
		}
		s.history.Drop(to) // not Shorten, because reaching loadedHistory does not mean that space is low
	}
}

// State returns the state at a revision, which is at least that of the last change.
func (l *Loader) State(revision int64) *State {
	l.finishRevision()
	s := l.state
	s.revision = revision
	return s
}
