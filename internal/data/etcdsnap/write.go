package etcdsnap

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/lease/leasepb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/kv"
)

const (
	writeBytes  = 4 << 20 // records that are written in one transaction, because the database keeps these in memory
	fillPercent = 0.9     // of a page, because keys are added in ascending order
)

// Write writes the data and its history to an empty file. It calls stop regularly, and fails if stop returns an error.
// Nothing else may use s meanwhile.
func Write(f *os.File, s *kv.State, stop func() error) error {
	db, err := bbolt.Open(f.Name(), 0o600, &bbolt.Options{NoSync: true}) // an incomplete file is useless anyway
	if err != nil {
		return err
	}
	w := writer{db: db, stop: stop}
	w.writeData(s)
	w.flush()
	if err := errors.Join(w.err, db.Close()); err != nil {
		return err
	}
	return addChecksum(f)
}

// addChecksum completes a file.
func addChecksum(f *os.File) error {
	sum := sha256.New()
	if _, err := io.Copy(sum, f); err != nil {
		return err
	}
	_, err := f.Write(sum.Sum(nil))
	return err
}

// writer adds records to a database. After an error, it does nothing.
type writer struct {
	db      *bbolt.DB
	stop    func() error
	err     error
	records []record // not written yet
	size    int      // of records, in bytes

	revision, change int64 // last key in keyBucket
}

type record struct{ bucket, key, value []byte }

func (w *writer) writeData(s *kv.State) {
	history := s.History()
	start := max(history.Compacted(), 1) // revision 1 is the first one, and has no keys
	if w.err = w.writeEntries(s, start); w.err != nil {
		return
	}
	history.Events(start+1, func(e kv.Event) bool {
		w.addChange(&e.Entry, e.Deleted)
		return w.err == nil
	})
	if w.revision < s.Revision() { // etcd continues after the last record, so there must be one for the last revision
		w.addChange(&kv.Entry{ModRevision: s.Revision()}, true)
	}
	s.AscendLeases(1, 0, func(l kv.Lease, _ []string) bool {
		seconds := (l.TTL + time.Second - 1) / time.Second
		w.add(leaseBucket, binary.BigEndian.AppendUint64(nil, uint64(l.ID)), &leasepb.Lease{ID: l.ID, TTL: int64(seconds)})
		return w.err == nil
	})
	// In etcd, the compacted revision is the oldest one with all changes.
	compacted := revisionKey(min(start+1, s.Revision()), 0)
	w.addBytes(metaBucket, scheduledCompaction, compacted)
	w.addBytes(metaBucket, finishedCompaction, compacted)
}

// writeEntries writes the entries at a revision in the order of their last changes.
func (w *writer) writeEntries(s *kv.State, revision int64) error {
	v, err := s.View(revision)
	if err == nil {
		err = v.Prepare(w.stop)
	}
	if err != nil {
		return err
	}
	type change struct {
		revision int64
		key      string
	}
	var order []change // without the entries, which would need much more memory
	v.Ascend(kv.Span{}, func(e kv.Entry) bool {
		order = append(order, change{e.ModRevision, e.Key})
		return true
	})
	slices.SortStableFunc(order, func(a, b change) int { return cmp.Compare(a.revision, b.revision) })
	for _, c := range order {
		e, _ := v.Get(c.key)
		w.addChange(&e, false)
		if w.err != nil {
			return w.err
		}
	}
	return nil
}

// addChange adds a change of a key. Revisions must not decrease.
func (w *writer) addChange(e *kv.Entry, deleted bool) {
	w.change++
	if e.ModRevision != w.revision {
		w.revision, w.change = e.ModRevision, 0
	}
	key := revisionKey(w.revision, w.change)
	if deleted {
		key = append(key, deletionMark)
	}
	w.add(keyBucket, key, KeyValue(e))
}

func (w *writer) add(bucket, key []byte, m proto.Message) {
	value, err := proto.Marshal(m)
	w.err = cmp.Or(w.err, err)
	w.addBytes(bucket, key, value)
}

func (w *writer) addBytes(bucket, key, value []byte) {
	w.records = append(w.records, record{bucket, key, value})
	if w.size += len(key) + len(value); w.size >= writeBytes {
		w.flush()
	}
}

// flush writes the records to the database.
func (w *writer) flush() {
	if w.err == nil {
		w.err = w.stop()
	}
	if w.err == nil {
		w.err = w.db.Update(func(tx *bbolt.Tx) error {
			for _, r := range w.records {
				b, err := tx.CreateBucketIfNotExists(r.bucket)
				if err != nil {
					return err
				}
				b.FillPercent = fillPercent
				if err := b.Put(r.key, r.value); err != nil {
					return err
				}
			}
			return nil
		})
	}
	w.records, w.size = nil, 0
}
