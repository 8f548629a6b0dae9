package etcdsnap

import (
	"bufio"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"math"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/lease/leasepb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// File is a snapshot whose content Write generates on the fly.
type File struct {
	state   *kv.State
	start   int64     // the oldest revision of the history
	initial []version // the entries at start
	stop    func() error
	pages   uint64

	authRequired bool
}

// version is a record with its mod revision, so that sorting does not have to decode it.
type version struct {
	revision int64
	record   record.Record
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
	initial, err := versionsAt(s, start, stop)
	if err != nil {
		return nil, err
	}

	f := &File{
		state:        v.WithLaterHistory().State(),
		start:        start,
		initial:      initial,
		stop:         stop,
		authRequired: authRequired || s.NeedsToken(),
	}
	f.pages, err = f.writeDatabase(nil) // the first page contains the number of pages
	return f, err
}

// versionsAt returns the entries that s had at a revision, sorted by mod revision and key. Each of them is either still
// current, or was replaced by the first later event of its key. A kv.View would have to revert all events in a tree.
func versionsAt(s *kv.State, revision int64, stop func() error) ([]version, error) {
	var versions []version
	addUnlessLater := func(r record.Record) {
		if modified := r.ModRevision(); modified <= revision {
			versions = append(versions, version{modified, r})
		}
	}
	for r := range s.Records() {
		addUnlessLater(r)
	}
	for step := range s.History().Rewind(revision, record.Span{}) {
		if err := stop(); err != nil {
			return nil, err
		}
		if !step.Delete {
			addUnlessLater(step.Record)
		}
	}

	slices.SortFunc(versions, func(a, b version) int {
		if a.revision != b.revision {
			return cmp.Compare(a.revision, b.revision)
		}
		return cmp.Compare(a.record.Key(), b.record.Key())
	})
	return versions, nil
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
func (f *File) LacksLastChanges() bool { return f.start > 1 && f.start == f.state.Revision() }

// Write writes the file to out.
func (f *File) Write(out io.Writer) error {
	sum := sha256.New()
	pages := bufio.NewWriterSize(io.MultiWriter(out, sum), 32*pageSize) // each write to a pipe switches goroutines
	if _, err := f.writeDatabase(pages); err != nil {
		return err
	}
	if err := pages.Flush(); err != nil {
		return err
	}
	_, err := out.Write(sum.Sum(nil))
	return err
}

// writer adds etcd's records to a database.
type writer struct {
	database
	revision, change int64 // last key in keyBucket

	// These are reused, because garbage as large as the data would cause many collections.
	key   []byte
	entry mvccpb.KeyValue
}

// writeDatabase only counts the pages if out is nil.
func (f *File) writeDatabase(out io.Writer) (pages uint64, err error) {
	s, start := f.state, f.start
	w := writer{database: database{out: out, stop: f.stop}}
	w.begin(f.pages)

	if f.authRequired { // buckets are sorted by name
		w.addAuthMode()
	}
	w.addUsers(s, f.authRequired)

	for i := 0; i < len(f.initial) && w.err == nil; i++ {
		e := f.initial[i].record.Entry()
		w.addChange(&history.Event{Entry: e})
	}
	newValues := func(history.Event, int) (next, prev bool) { return true, false }
	s.History().ScanByOperation(start+1, []record.Span{{}}, newValues, func(e history.Event) bool {
		w.addChange(&e)
		return w.err == nil
	})
	if w.revision < s.Revision() { // etcd continues after the last record, so there must be one for the last revision
		w.addChange(&history.Event{Entry: record.Entry{ModRevision: s.Revision()}, Deleted: true})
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
func (w *writer) addChange(change *history.Event) {
	e := &change.Entry
	w.change++
	if e.ModRevision != w.revision {
		w.revision = e.ModRevision
		w.change = 0
	}
	w.key = appendRevisionKey(w.key[:0], w.revision, w.change)
	if change.Deleted {
		w.key = append(w.key, deletionMark)
	}
	setKeyValue(&w.entry, e)
	w.addMessage(w.key, &w.entry)
}

func (w *writer) addMessage(key []byte, m proto.Message) {
	value := w.reserve(key, proto.Size(m))
	if w.out != nil && w.err == nil {
		_, w.err = proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(value[:0], m)
	}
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
