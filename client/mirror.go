package client

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"pontoon/api"
)

// valueBlockBytes is how much memory the small values of a list share. An allocation for each value would be slow. With
// one for the whole list, a caller that keeps a value from each list would keep all these lists in memory.
const valueBlockBytes = 4 << 10

// mirror is a local copy of a range. Its methods are safe for concurrent use. The first call must be that of replace.
type mirror struct {
	changed chan struct{} // has a capacity of one, and signals that take may have a new list

	mu struct {
		sync.Mutex
		revision int64
		isNew    bool        // there were changes since the last take, even if they cancel each other
		items    []api.Entry // sorted by key
		// pending has the events that would move other items: deletes of keys in items, and puts of other keys. So a
		// key that comes and goes between two calls of take leaves nothing behind.
		pending map[string]api.Event
	}
}

// replace sets all entries, which must be sorted and now belong to the mirror.
func (m *mirror) replace(revision int64, items []api.Entry) {
	for i := range items {
		items[i].Expires = time.Time{} // no event reports a renewal
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.items = items
	m.mu.pending = map[string]api.Event{}
	m.advance(revision)
}

// apply records a change. The cost depends on its size, not on that of the range.
func (m *mirror) apply(change api.Change) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range change.Events {
		e.Entry.Expires = time.Time{}
		i, listed := findKey(m.mu.items, e.Entry.Key)
		isPut := e.Type == api.EventPut
		if listed && isPut {
			m.mu.items[i] = e.Entry
		}
		if listed == isPut {
			delete(m.mu.pending, e.Entry.Key)
		} else {
			m.mu.pending[e.Entry.Key] = e
		}
	}
	m.advance(change.Revision)
}

// advance announces a new revision. The caller holds the lock.
func (m *mirror) advance(revision int64) {
	m.mu.revision = revision
	m.mu.isNew = true
	select {
	case m.changed <- struct{}{}:
	default: // the next list will include this revision too
	}
}

// take returns a copy of the range, or false if nothing has changed since the last call.
func (m *mirror) take() (api.List, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.mu.isNew {
		return api.List{}, false
	}
	m.mu.isNew = false
	if len(m.mu.pending) > 0 {
		m.mu.items = merge(m.mu.items, m.mu.pending)
		m.mu.pending = map[string]api.Event{}
	}
	items := cloneEntries(m.mu.items)
	return api.List{Revision: m.mu.revision, Count: len(items), Items: items, Prefixes: []string{}}, true
}

// merge returns a new slice with the items after the pending events of a mirror.
func merge(items []api.Entry, events map[string]api.Event) []api.Entry {
	merged := make([]api.Entry, 0, len(items)+len(events))
	for _, key := range slices.Sorted(maps.Keys(events)) {
		i, found := findKey(items, key)
		merged = append(merged, items[:i]...)
		if found { // the event is a delete
			i++
		} else {
			merged = append(merged, events[key].Entry)
		}
		items = items[i:]
	}
	return append(merged, items...)
}

func findKey(items []api.Entry, key string) (int, bool) {
	return slices.BinarySearchFunc(items, key, func(e api.Entry, key string) int { return strings.Compare(e.Key, key) })
}

// cloneEntries returns a deep copy. Values that share a block have no spare capacity, so an append affects no other.
func cloneEntries(items []api.Entry) []api.Entry {
	items = slices.Clone(items)
	block := []byte{}
	for i := range items {
		value := items[i].Value
		if len(value) > valueBlockBytes/8 { // it could waste much of a block
			items[i].Value = slices.Clone(value)
			continue
		}
		if len(value) > len(block) {
			block = make([]byte, valueBlockBytes)
		}
		n := copy(block, value)
		items[i].Value = block[:n:n]
		block = block[n:]
	}
	return items
}
