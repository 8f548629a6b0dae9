// Package record defines what the store keeps for a key. An Entry is a key with its value and revisions, a Record is
// the compact form in which an entry is stored, and a Span is a range of keys.
//
// The current data (package kv) and its history (package history) share the same records, so each value is in memory
// only once.
package record

import (
	"encoding/binary"
	"fmt"
	"strings"
	"unsafe"

	"github.com/cespare/xxhash/v2"

	"pontoon/internal/data/codec"
)

// Record is the encoding of an entry in the state and in snapshots, as one immutable string. So an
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
type Record string

// None means that there is no entry.
const None Record = ""

// New encodes an entry, without Expires. It copies the key and the value.
func New(e *Entry) Record {
	var front, numbers [4 * binary.MaxVarintLen64]byte
	size := binary.PutUvarint(front[:], uint64(len(e.Key)))
	n := codec.AppendNumbers(numbers[:0], e.ModRevision, e.ModRevision-e.CreateRevision, e.Version, e.Lease)

	var b strings.Builder
	b.Grow(size + len(e.Key) + len(n) + len(e.Value))
	b.Write(front[:size])
	b.WriteString(e.Key)
	b.Write(n)
	b.Write(e.Value)
	return Record(b.String())
}

// Read validates an encoded record and returns a copy.
func Read(b []byte) (Record, error) {
	if err := Check(b); err != nil {
		return None, err
	}
	return Record(b), nil
}

// Check returns an error if b is not a valid encoding of a record.
func Check(b []byte) error {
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

// Key returns the key of the record. It is called at each step of a search, so it has a fast path
// for short keys.
func (r Record) Key() string {
	if n := int(r[0]); n < 0x80 {
		return string(r[1 : 1+n])
	}
	n, size := binary.Uvarint(r.Bytes())
	return string(r[size : size+int(n)])
}

// ModRevision returns Entry().ModRevision, without decoding the rest.
func (r Record) ModRevision() int64 {
	keyLen, keyStart := binary.Uvarint(r.Bytes())
	revision, _ := binary.Uvarint(r.Bytes()[keyStart+int(keyLen):])
	return int64(revision)
}

// Entry decodes the record. Key and value share its memory.
func (r Record) Entry() Entry {
	if r == None {
		return Entry{}
	}
	b := r.Bytes()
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

// Bytes returns the record as a byte slice without copying it, which requires unsafe. The caller
// must not modify the slice.
func (r Record) Bytes() []byte { return unsafe.Slice(unsafe.StringData(string(r)), len(r)) }

// Hash returns a digest of the record.
func (r Record) Hash() uint64 { return xxhash.Sum64String(string(r)) }

// Pivot returns a record without a value, for looking up a key in a tree of records. Only its Key method may be called.
func Pivot(key string) Record {
	b := binary.AppendUvarint(make([]byte, 0, 64), uint64(len(key)))
	return Record(append(b, key...))
}

// Overhead is the memory for a current entry in bytes, in addition to Entry.Size: its share of the tree nodes, and
// rounding by the allocator. TestMemory in package kv measures it. As a part of kv.State.Memory, it is part of the
// format, so do not correct it.
const Overhead = 36

// Memory returns roughly how many bytes a record occupies as a current entry.
func (r Record) Memory() int64 {
	if r == None {
		return 0
	}
	e := r.Entry()
	return e.Size() + Overhead
}
