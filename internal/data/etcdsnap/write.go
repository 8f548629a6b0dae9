package etcdsnap

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"math"
	"slices"
	"time"

	"go.etcd.io/etcd/server/v3/lease/leasepb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// File is a snapshot whose content Write generates on the fly.
type File struct {
	start *kv.View // at the oldest revision of the history
	order []change // of the entries in start
	stop  func() error
	pages uint64

	authRequired bool
}

// change identifies an entry, and needs much less memory than the entry itself.
type change struct {
	revision int64
	key      string
}

// New returns the snapshot of the data and its history. New and Write call stop regularly, and fail if it returns an
// error. Nothing else may use s until Write has returned. authRequired means that clients need credentials even if s
// does not require tokens.
func New(s *kv.State, authRequired bool, stop func() error) (*File, error) {
	start, err := startOf(s.History().ForEtcd(), stop)
	if err != nil {
		return nil, err
	}
	v, err := s.View(start)
	if err != nil {
		return nil, err
	}
	if err := v.Prepare(stop); err != nil {
		return nil, err
	}

	f := &File{start: v.WithLaterHistory(), stop: stop, authRequired: authRequired || s.NeedsToken()}
	v.Ascend(record.Span{}, func(e record.Entry) bool {
		f.order = append(f.order, change{e.ModRevision, e.Key})
		return true
	})
	slices.SortStableFunc(f.order, func(a, b change) int { return cmp.Compare(a.revision, b.revision) })

	f.pages, err = f.writeDatabase(io.Discard) // the first page contains the number of pages
	return f, err
}

// maxAge limits the archived changes in a snapshot. etcd stores each version in full, so a history of a week could
// make the file a hundred times as large as the data.
const maxAge = 10 * time.Minute

// startOf returns the revision at which the snapshot's history starts.
//
// It excludes everything before a transaction that deleted and re-created a key. Without a tombstone, etcd would
// continue the versions of the deleted key. With a tombstone at the same revision as the put, etcd would lose the put
// in a compaction to this revision, and crash when the key is read.
func startOf(h history.History, stop func() error) (start int64, err error) {
	tooOld := min(h.Released(), h.OlderThan(h.Time(h.Revision()).Add(-maxAge)))
	start = max(h.Compacted(), tooOld, 1) // revision 1 is the first one, and has no keys
	h.Events(start+1, func(e history.Event) bool {
		recreated := e.Entry.Version == 1 && e.Prev.ModRevision != 0
		if recreated {
			start = e.Revision
		}
		err = stop()
		return err == nil
	})
	return start, err
}

// Size returns the number of bytes that Write writes.
func (f *File) Size() int64 { return int64(f.pages)*pageSize + sha256.Size }

// LacksLastChanges reports whether the history lacks even the changes of the last revision. etcd cannot mark these
// changes as compacted, so a watch that resumes at that revision would silently miss its deletes.
func (f *File) LacksLastChanges() bool {
	start := f.start.Revision()
	return start > 1 && start == f.start.State().Revision()
}

// Write writes the file to out.
func (f *File) Write(out io.Writer) error {
	sum := sha256.New()
	if _, err := f.writeDatabase(io.MultiWriter(out, sum)); err != nil {
		return err
	}
	_, err := out.Write(sum.Sum(nil))
	return err
}

// writer adds etcd's records to a database.
type writer struct {
	database
	revision, change int64  // last key in keyBucket
	message          []byte // reused, because garbage as large as the data would cause many collections
}

func (f *File) writeDatabase(out io.Writer) (pages uint64, err error) {
	s := f.start.State()
	start := f.start.Revision()
	w := writer{database: database{out: out, stop: f.stop}}
	w.begin(f.pages)

	if f.authRequired { // buckets are sorted by name
		w.addAuthMode()
	}
	w.addUsers(s, f.authRequired)

	for i := 0; i < len(f.order) && w.err == nil; i++ {
		e, _ := f.start.Get(f.order[i].key)
		w.addChange(&e, false)
	}
	newValues := func(history.Event, int) (next, prev bool) { return true, false }
	s.History().ScanByOperation(start+1, []record.Span{{}}, newValues, func(e history.Event) bool {
		w.addChange(&e.Entry, e.Deleted)
		return w.err == nil
	})
	if w.revision < s.Revision() { // etcd continues after the last record, so there must be one for the last revision
		w.addChange(&record.Entry{ModRevision: s.Revision()}, true)
	}
	w.endBucket(keyBucket)

	w.addLeases(s, 1, math.MaxInt64)
	w.addLeases(s, kv.MinLeaseID, -1) // keys are sorted by their bytes, so negative IDs come last
	w.endBucket(leaseBucket)

	if start > 1 || s.History().ForEtcd().Compacted() > 0 {
		// In etcd, the compacted revision is the oldest one with all changes.
		compacted := revisionKey(min(start+1, s.Revision()), 0)
		w.add(finishedCompaction, compacted)
		w.add(scheduledCompaction, compacted)
	}
	w.endBucket(metaBucket)

	w.writePage(leafPage, w.buckets)
	return w.pages, w.err
}

// addChange adds a change of a key. Revisions must not decrease.
func (w *writer) addChange(e *record.Entry, deleted bool) {
	w.change++
	if e.ModRevision != w.revision {
		w.revision = e.ModRevision
		w.change = 0
	}
	key := revisionKey(w.revision, w.change)
	if deleted {
		key = append(key, deletionMark)
	}
	w.addMessage(key, KeyValue(e))
}

func (w *writer) addMessage(key []byte, m proto.Message) {
	value, err := proto.MarshalOptions{}.MarshalAppend(w.message[:0], m)
	w.message = value
	if w.err == nil {
		w.err = err
	}
	w.add(key, value)
}

// addLeases adds the leases whose IDs are between first and last, inclusive.
func (w *writer) addLeases(s *kv.State, first, last int64) {
	s.AscendLeases(first, 0, func(l kv.Lease, _ []string) bool {
		if l.ID > last {
			return false
		}
		seconds := (l.TTL + time.Second - 1) / time.Second
		w.addMessage(binary.BigEndian.AppendUint64(nil, uint64(l.ID)), &leasepb.Lease{ID: l.ID, TTL: int64(seconds)})
		return w.err == nil
	})
}
