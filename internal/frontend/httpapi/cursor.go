package httpapi

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"

	"pontoon/internal/data/kv"
)

// listCursor is the position in a list of keys from which the next page continues. It contains everything that the next
// page needs, so members store nothing about it, and any member can return the next page:
//
//	version       1 byte   cursorVersion
//	lastIsPrefix  1 byte   1 if last is a common prefix (delimiter=), otherwise 0
//	revision      8 bytes  of all pages, big-endian, at least 1
//	query         8 bytes  hash of the query (queryHash)
//	last          1 byte or more
//	checksum      4 bytes  CRC-32C of the above, big-endian
//
// It is encoded as base64url without padding. The checksum detects accidental changes. It need not prevent forgery,
// because a forged cursor gives access only to what its creator can read anyway.
type listCursor struct {
	revision     int64
	query        [8]byte
	last         string
	lastIsPrefix bool
}

const (
	cursorVersion  = 1
	cursorHeader   = 1 + 1 + 8 + 8
	cursorChecksum = 4
)

var cursorEncoding = base64.RawURLEncoding.Strict()

func (k *listCursor) encode() string {
	b := make([]byte, 0, cursorHeader+len(k.last)+cursorChecksum)
	b = append(b, cursorVersion, 0)
	if k.lastIsPrefix {
		b[1] = 1
	}
	b = binary.BigEndian.AppendUint64(b, uint64(k.revision))
	b = append(b, k.query[:]...)
	b = append(b, k.last...)
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return cursorEncoding.EncodeToString(b)
}

// decodeCursor is the inverse of encode. Each cursor has exactly one encoding. The text describes the error, and is
// empty if there is none.
func decodeCursor(text string) (k listCursor, wrong string) {
	b, err := cursorEncoding.DecodeString(text)
	if err == nil && len(b) > 0 && b[0] != cursorVersion {
		return k, "invalid cursor, or one from another version of the server; start again from the first page"
	}
	if len(b) > cursorHeader+cursorChecksum {
		k.lastIsPrefix = b[1] == 1
		k.revision = int64(binary.BigEndian.Uint64(b[2:]))
		k.query = [8]byte(b[10:])
		k.last = string(b[cursorHeader : len(b)-cursorChecksum])
	}
	if k.revision < 1 || k.encode() != text { // encoding it again checks everything else, including the checksum
		return listCursor{}, "invalid cursor; pass `next` from the previous response unchanged"
	}
	return k, ""
}

// queryHash identifies a query. It leaves out the options that may change from page to page: limit, timeout and
// consistency.
func queryHash(q *kv.Query) [8]byte {
	var b []byte
	for _, s := range []string{q.Span.Start, q.Span.End, q.Prefix, q.Delimiter} {
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)
	}
	b, _ = binary.Append(b, binary.BigEndian, []bool{q.Reverse, q.KeysOnly}) // fails only for other types
	sum := sha256.Sum256(b)
	return [8]byte(sum[:])
}
