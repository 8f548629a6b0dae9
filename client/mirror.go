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
		position position
		isNew    bool   // there were changes since the last take, even if they cancel each other
		items    []item // sorted by key
		// pending has the changes that would move other items: deletes of keys in items, and puts of other keys. So a
		// key that comes and goes between two calls of take leaves nothing behind.
		pending map[string]item
	}
}

// item is the part of an entry that events keep current. It is small and has only one pointer, because each list reads
// all items, and causes garbage collections that scan them.
type item struct {
	keyAndValue                                 string
	keyBytes                                    int
	createRevision, modRevision, version, lease int64
}

func newItem(e *api.Entry) item {
	return item{e.Key + string(e.Value), len(e.Key), e.CreateRevision, e.ModRevision, e.Version, e.Lease}
}

func (it *item) key() string   { return it.keyAndValue[:it.keyBytes] }
func (it *item) value() string { return it.keyAndValue[it.keyBytes:] }

// replace sets all entries, which must be sorted.
func (m *mirror) replace(at position, entries []api.Entry) {
	items := make([]item, len(entries))
	for i := range entries {
		items[i] = newItem(&entries[i])
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.items = items
	m.mu.pending = map[string]item{}
	m.advance(at)
}

// apply records a change. The cost depends on its size, not on that of the range.
func (m *mirror) apply(change api.Change) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range change.Events {
		i, listed := findKey(m.mu.items, e.Entry.Key)
		isPut := e.Type == api.EventPut
		if listed && isPut {
			m.mu.items[i] = newItem(&e.Entry)
		}
		if listed == isPut {
			delete(m.mu.pending, e.Entry.Key)
		} else {
			m.mu.pending[e.Entry.Key] = newItem(&e.Entry)
		}
	}
	m.advance(positionOf(&change))
}

// advance announces a new revision. The caller holds the lock.
func (m *mirror) advance(to position) {
	m.mu.position = to
	m.mu.isNew = true
	select {
	case m.changed <- struct{}{}:
	default: // the next list will include this revision too
	}
}

func (m *mirror) position() position {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.position
}

// await waits until the mirror has passed a position or is no longer updated, and returns false after a timeout. It
// receives from changed, so call take next.
func (m *mirror) await(target position, timeout <-chan time.Time) bool {
	for open := true; open && !m.position().hasPassed(target); {
		select {
		case _, open = <-m.changed:
		case <-timeout:
			return false
		}
	}
	return true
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
		m.mu.pending = map[string]item{}
	}
	entries := toEntries(m.mu.items)
	at := m.mu.position
	return api.List{Revision: at.revision, Count: len(entries), Items: entries, Prefixes: []string{}, ClusterID: at.cluster}, true
}

// merge applies the pending changes of a mirror to its items in one pass, and returns a new slice.
func merge(items []item, pending map[string]item) []item {
	merged := make([]item, 0, len(items)+len(pending))
	for _, key := range slices.Sorted(maps.Keys(pending)) {
		i, isDelete := findKey(items, key)
		merged = append(merged, items[:i]...)
		if isDelete {
			i++
		} else {
			merged = append(merged, pending[key])
		}
		items = items[i:]
	}
	return append(merged, items...)
}

func findKey(items []item, key string) (int, bool) {
	return slices.BinarySearchFunc(items, key, func(it item, key string) int { return strings.Compare(it.key(), key) })
}

// toEntries copies the items. Values that share a block have no spare capacity, so an append affects no other value.
func toEntries(items []item) []api.Entry {
	entries := make([]api.Entry, len(items))
	block := []byte{}
	for i := range items {
		it := &items[i]
		e := &entries[i] // assigning a whole entry would be slower
		e.Key = it.key()
		e.CreateRevision = it.createRevision
		e.ModRevision = it.modRevision
		e.Version = it.version
		e.Lease = it.lease

		value := it.value()
		if len(value) > valueBlockBytes/8 { // it could waste much of a block
			e.Value = []byte(value)
			continue
		}
		if len(value) > len(block) {
			block = make([]byte, valueBlockBytes)
		}
		n := copy(block, value)
		e.Value = block[:n:n]
		block = block[n:]
	}
	return entries
}
