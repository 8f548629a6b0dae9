package kv

import (
	"encoding/binary"
	"fmt"
	"sort"
	"strings"
	"unsafe"

	"github.com/cespare/xxhash/v2"

	"pontoon/internal/data/codec"
)

// record is the encoding of an entry in the state and in snapshots, as one immutable string. So an
// entry is a single allocation without pointers for the garbage collector, is fast to hash, and can
// be shared by clones of the state.
//
//	uvarint  length of the key
//	         the key
//	uvarint  mod revision
//	uvarint  mod revision minus create revision
//	uvarint  version
//	uvarint  lease ID, in two's complement
//	         the value, up to the end
type record string

// noRecord means that there is no entry.
const noRecord record = ""

func newRecord(e *Entry) record {
	var front, numbers [4 * binary.MaxVarintLen64]byte
	size := binary.PutUvarint(front[:], uint64(len(e.Key)))
	n := codec.AppendNumbers(numbers[:0], e.ModRevision, e.ModRevision-e.CreateRevision, e.Version, e.Lease)

	var b strings.Builder
	b.Grow(size + len(e.Key) + len(n) + len(e.Value))
	b.Write(front[:size])
	b.WriteString(e.Key)
	b.Write(n)
	b.Write(e.Value)
	return record(b.String())
}

// readRecord validates an encoded record and returns a copy.
func readRecord(b []byte) (record, error) {
	if err := checkRecord(b); err != nil {
		return noRecord, err
	}
	return record(b), nil
}

// checkRecord returns an error if b is not a valid encoding of a record.
func checkRecord(b []byte) error {
	in := codec.Decoder(b)
	var key []byte
	in.Bytes(&key)
	var n [4]int64
	for i := range n {
		codec.Number(&in, &n[i])
	}

	modRevision := n[0]
	age := n[1] // revisions since the key was created
	version := n[2]
	lease := n[3]
	validRevisions := modRevision >= 1 && age >= 0 && age < modRevision
	validVersion := version >= 1 && version <= age+1 // a revision puts a key at most once
	validLease := lease == 0 || IsLeaseID(lease)
	switch {
	case in.Err() != nil:
		return in.Err()
	case len(key) < 1 || len(key) > MaxKeySize:
		return fmt.Errorf("key of %d bytes: %w", len(key), codec.ErrCorrupt)
	case !validRevisions || !validVersion || !validLease:
		return fmt.Errorf("key %q has invalid revisions, version or lease %v: %w", key, n, codec.ErrCorrupt)
	}
	return nil
}

// key returns the key of the record. It is called at each step of a search, so it has a fast path
// for short keys.
func (r record) key() string {
	if n := int(r[0]); n < 0x80 {
		return string(r[1 : 1+n])
	}
	n, size := binary.Uvarint(r.bytes())
	return string(r[size : size+int(n)])
}

// entry decodes the record. Key and value share its memory.
func (r record) entry() Entry {
	if r == noRecord {
		return Entry{}
	}
	b := r.bytes()
	keyLen, keyStart := binary.Uvarint(b)
	keyEnd := keyStart + int(keyLen)

	var n [4]int64 // in the order of the format
	value := codec.ReadNumbers(b[keyEnd:], n[:])
	return Entry{
		Key:            string(r[keyStart:keyEnd]),
		Value:          value,
		ModRevision:    n[0],
		CreateRevision: n[0] - n[1],
		Version:        n[2],
		Lease:          n[3],
	}
}

// bytes returns the record as a byte slice without copying it, which requires unsafe. The caller
// must not modify the slice.
func (r record) bytes() []byte { return unsafe.Slice(unsafe.StringData(string(r)), len(r)) }

func (r record) hash() uint64 { return xxhash.Sum64String(string(r)) }

// records are the entries of a state, sorted by key. A clone takes constant time: both share tree
// nodes until one of them writes to those.
type records struct{ sortedSet[record] }

func newRecords() records {
	return records{newSortedSet(func(a, b record) bool { return a.key() < b.key() })}
}

// pivot returns a record without a value, with which the tree can look up a key.
func pivot(key string) record {
	b := binary.AppendUvarint(make([]byte, 0, 64), uint64(len(key)))
	return record(append(b, key...))
}

// walk calls f for each record in the span until f returns false. The order is ascending, or
// descending if reverse is set.
func (t records) walk(span Span, reverse bool, f func(record) bool) {
	within := func(r record) bool { return span.Contains(r.key()) && f(r) }
	switch {
	case !reverse:
		t.Ascend(pivot(span.Start), within)
	case span.End == "":
		t.Reverse(within)
	default:
		t.Descend(pivot(span.End), func(r record) bool { return r.key() == span.End || within(r) })
	}
}

// count returns the number of keys in the span.
func (t records) count(span Span) int {
	if span.Empty() {
		return 0
	}
	if span.isSingleKey() { // one lookup is enough
		if _, ok := t.Get(pivot(span.Start)); ok {
			return 1
		}
		return 0
	}
	end := t.Len()
	if span.End != "" {
		end = t.rank(span.End)
	}
	return end - t.rank(span.Start)
}

// rank returns the number of keys less than key.
func (t records) rank(key string) int {
	return sort.Search(t.Len(), func(i int) bool {
		r, _ := t.GetAt(i)
		return r.key() >= key
	})
}

func (t records) clone() records { return records{t.Copy()} }
