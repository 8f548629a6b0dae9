package replica

import (
	"slices"
	"sync"
	"time"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

const (
	maxPast = 4                // the number of views that are kept
	keepFor = 10 * time.Second // all views are dropped when none has been used for this long

	// A view with up to this many keys and reverted changes is cheap to repeat, and must not displace that of a list.
	fewKeys = 100
)

// pastViews keeps views of older revisions for a short time, because all pages of a list read the same revision.
type pastViews struct {
	mu struct {
		sync.Mutex
		origin *kv.State // the state that all views come from; installing a snapshot replaces it
		views  []*kv.View
		expiry *time.Timer
	}
}

// find returns a view of a span at a revision, or nil if there is none. In that case, crowded reports whether adding one
// would displace a view of other keys at the same revision.
func (p *pastViews) find(origin *kv.State, revision int64, span record.Span) (_ *kv.View, crowded bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.origin != origin {
		return nil, false
	}
	for _, v := range p.mu.views {
		if v.Revision() != revision {
			continue
		}
		if v.Span().Covers(span) {
			p.mu.expiry.Reset(keepFor)
			return v, false
		}
		crowded = len(p.mu.views) == maxPast
	}
	return nil, crowded
}

// add stores a detached view. If there are too many, it drops the others.
func (p *pastViews) add(origin *kv.State, v *kv.View) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.origin != origin || len(p.mu.views) == maxPast {
		p.mu.views = nil
	}
	p.mu.origin = origin
	p.mu.views = append(p.mu.views, v)
	if p.mu.expiry == nil {
		p.mu.expiry = time.AfterFunc(keepFor, p.clear)
	} else {
		p.mu.expiry.Reset(keepFor)
	}
}

// dropBefore drops the views that are older than the given revision.
func (p *pastViews) dropBefore(revision int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.views = slices.DeleteFunc(p.mu.views, func(v *kv.View) bool { return v.Revision() < revision })
}

// ReleaseCompacted frees the cached views of revisions that are no longer in the history. Each view retains all values
// that have been replaced since its revision. Call ReleaseCompacted after changing the state.
func (r *Replica) ReleaseCompacted() { r.past.dropBefore(r.History().Compacted()) }

func (p *pastViews) clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.origin = nil
	p.mu.views = nil
}
