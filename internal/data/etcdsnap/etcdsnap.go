// Package etcdsnap reads and writes snapshots in the format of etcd, which etcdctl snapshot save creates and etcdutl
// snapshot restore reads.
//
// A file is a bbolt database, followed by its SHA-256. Pontoon uses these buckets, and ignores the others. Numbers are
// big-endian and have 8 bytes.
//
//	bucket  key                                               value
//	key     revision, "_", number of the change in it;        mvccpb.KeyValue
//	        followed by "t" if the key was deleted
//	lease   ID                                                leasepb.Lease
//	meta    scheduledCompactRev, finishedCompactRev           revision, "_", 0
//	auth    authEnabled                                       one byte: 1 if clients must authenticate
//
// The buckets authUsers and authRoles contain an authpb.User or authpb.Role for each name.
//
// Changes before the compacted revision are present only if the key still had this value then. A change of the empty
// key has no effect, but its revision counts.
package etcdsnap

import (
	"encoding/binary"
	"unsafe"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"

	"pontoon/internal/data/record"
)

// Names of buckets and keys in the database.
var (
	keyBucket   = []byte("key")
	leaseBucket = []byte("lease")
	metaBucket  = []byte("meta")
	authBucket  = []byte("auth")
	userBucket  = []byte("authUsers")
	roleBucket  = []byte("authRoles")

	scheduledCompaction = []byte("scheduledCompactRev")
	finishedCompaction  = []byte("finishedCompactRev")
	authEnabled         = []byte("authEnabled")
)

const (
	revisionSize = 17  // bytes of a revision with the number of a change
	deletionMark = 't' // follows them if the key was deleted
)

// revisionKey is the key of the change with this number in a revision.
func revisionKey(revision, change int64) []byte { return appendRevisionKey(nil, revision, change) }

func appendRevisionKey(dst []byte, revision, change int64) []byte {
	b := append(binary.BigEndian.AppendUint64(dst, uint64(revision)), '_')
	return binary.BigEndian.AppendUint64(b, uint64(change))
}

// KeyValue converts an entry to etcd's format. The key and the value are not copied, and must not be changed.
func KeyValue(e *record.Entry) *mvccpb.KeyValue {
	m := new(mvccpb.KeyValue)
	setKeyValue(m, e)
	return m
}

func setKeyValue(m *mvccpb.KeyValue, e *record.Entry) {
	*m = mvccpb.KeyValue{
		Key:            KeyBytes(e.Key),
		Value:          e.Value,
		Lease:          e.Lease,
		CreateRevision: e.CreateRevision,
		ModRevision:    e.ModRevision,
		Version:        e.Version,
	}
}

// decodeEntry decodes an mvccpb.KeyValue. Unlike proto.Unmarshal, it does not copy the value, because copying would
// produce as much garbage as there is data. The returned value aliases b.
func decodeEntry(b []byte) (record.Entry, error) {
	const lastField = 6
	var numbers [lastField + 1]uint64 // by field number
	var texts [lastField + 1][]byte
	for len(b) > 0 {
		field, kind, size := protowire.ConsumeField(b)
		if size < 0 {
			return record.Entry{}, protowire.ParseError(size)
		}
		_, _, tagSize := protowire.ConsumeTag(b)
		switch {
		case field > lastField: // unknown fields are ignored
		case kind == protowire.VarintType:
			numbers[field], _ = protowire.ConsumeVarint(b[tagSize:])
		case kind == protowire.BytesType:
			texts[field], _ = protowire.ConsumeBytes(b[tagSize:])
		}
		b = b[size:]
	}
	return record.Entry{
		Key:            string(texts[1]),
		CreateRevision: int64(numbers[2]),
		ModRevision:    int64(numbers[3]),
		Version:        int64(numbers[4]),
		Value:          texts[5],
		Lease:          int64(numbers[6]),
	}, nil
}

// KeyBytes converts a key to bytes without copying it, because responses are built before their memory is reserved. The
// result must not be changed.
func KeyBytes(key string) []byte { return unsafe.Slice(unsafe.StringData(key), len(key)) }
