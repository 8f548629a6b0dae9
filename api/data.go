package api

import (
	"encoding/base64"
	"strconv"
	"time"
	"unicode/utf8"
)

// Entry is one key in responses and watches. In JSON, the key is "key" if it is valid UTF-8, and
// otherwise "key_b64" in base64; the same applies to "value" and "value_b64".
type Entry struct {
	Key            string
	Value          []byte // nil if it is omitted, as in lists of keys only and in events of deletes
	CreateRevision int64
	ModRevision    int64
	Version        int64         // number of puts since the key was created, from 1
	Lease          int64         // 0 if the key has no lease; in JSON, a decimal number in a string
	Expires        time.Time     // zero if the key does not expire; in JSON, RFC 3339 in UTC
	TTL            time.Duration // in exports: that of the lease; in JSON, a string such as "30s"
	Protected      bool          // in exports: the cluster required authentication
	Deleted        bool          // in the history of a key: it was deleted at ModRevision
	Time           time.Time     // in a history: approximate time of ModRevision, or zero if it is unknown; in JSON, RFC 3339 in UTC
}

// AppendJSON appends the entry to dst as a JSON object.
func (e *Entry) AppendJSON(dst []byte) []byte { return e.StreamJSON(dst, nil) }

// StreamJSON is AppendJSON with bounded memory. For a large value, it calls spill every few kilobytes
// with the bytes so far. spill can send them, and returns the slice to append to. If spill is nil,
// StreamJSON equals AppendJSON.
func (e *Entry) StreamJSON(dst []byte, spill func([]byte) []byte) []byte {
	if utf8.ValidString(e.Key) { // avoids a copy of the key
		dst = appendString(append(dst, `{"key":`...), e.Key)
	} else {
		dst = streamBytes(append(dst, '{'), "key", []byte(e.Key), nil)
	}
	if e.Value != nil {
		dst = streamBytes(append(dst, ','), "value", e.Value, spill)
	}
	dst = appendNonZero(dst, `,"create_revision":`, e.CreateRevision)
	dst = appendNonZero(dst, `,"mod_revision":`, e.ModRevision)
	dst = appendNonZero(dst, `,"version":`, e.Version)
	if e.Lease != 0 {
		dst = strconv.AppendInt(append(dst, `,"lease":"`...), e.Lease, 10)
		dst = append(dst, '"')
	}
	if !e.Expires.IsZero() {
		dst = append(dst, `,"expires":"`...)
		dst = e.Expires.UTC().AppendFormat(dst, time.RFC3339Nano)
		dst = append(dst, '"')
	}
	if e.TTL != 0 {
		dst = append(dst, `,"ttl":"`...)
		dst = append(dst, e.TTL.String()...)
		dst = append(dst, '"')
	}
	if e.Protected {
		dst = append(dst, `,"protected":true`...)
	}
	if e.Deleted {
		dst = append(dst, `,"deleted":true`...)
	}
	if !e.Time.IsZero() {
		dst = append(dst, `,"time":"`...)
		dst = e.Time.UTC().AppendFormat(dst, time.RFC3339)
		dst = append(dst, '"')
	}
	return append(dst, '}')
}

// appendNonZero appends prefix and n, unless n is zero.
func appendNonZero(dst []byte, prefix string, n int64) []byte {
	if n == 0 {
		return dst
	}
	return strconv.AppendInt(append(dst, prefix...), n, 10)
}

// spillEvery is the number of bytes that streamBytes encodes at a time. It is a multiple of 3, so
// that the encoded parts can be joined to valid base64.
const spillEvery = 3 << 9

// streamBytes appends a JSON member: `"name":"text"` if b is valid UTF-8, otherwise
// `"name_b64":"base64"`. For spill, see [Entry.StreamJSON].
func streamBytes(dst []byte, name string, b []byte, spill func([]byte) []byte) []byte {
	dst = append(append(dst, '"'), name...)
	encode := appendEscaped[[]byte]
	if utf8.Valid(b) {
		dst = append(dst, `":"`...)
	} else {
		dst = append(dst, `_b64":"`...)
		encode = base64.StdEncoding.AppendEncode
	}
	for ; spill != nil && len(b) > spillEvery; b = b[spillEvery:] {
		dst = spill(encode(dst, b[:spillEvery]))
	}
	return append(encode(dst, b), '"')
}

// MarshalJSON implements json.Marshaler.
func (e Entry) MarshalJSON() ([]byte, error) { return e.AppendJSON(nil), nil }

// List is the response to GET /v1/kv.
type List struct {
	Revision int64    `json:"revision"` // that all pages of the listing show
	Count    int      `json:"count"`    // matching keys on all pages together
	Items    []Entry  `json:"items"`
	Prefixes []string `json:"prefixes"`       // groups made by delimiter=; PrefixesB64 has those that are not UTF-8
	Next     string   `json:"next,omitempty"` // cursor for after=; absent on the last page

	PrefixesB64 [][]byte `json:"prefixes_b64,omitempty"`

	// ClusterID is the value of [ClusterHeader], which the Go client copies here. It is empty if there was none.
	ClusterID string `json:"-"`
}

// Trailer is the last line of an export.
type Trailer struct {
	End      bool  `json:"end"` // true
	Items    int64 `json:"items"`
	Revision int64 `json:"revision"`
	Tokens   int64 `json:"tokens,omitempty"` // lines with tokens, which do not count as items
}

// Deleted is the response to DELETE /v1/kv.
type Deleted struct {
	Deleted  int64 `json:"deleted"`
	Revision int64 `json:"revision"`
}

// Imported is the response to POST /v1/kv.
type Imported struct {
	Put      int64 `json:"put"`
	Deleted  int64 `json:"deleted"` // existing keys that were deleted
	Skipped  int64 `json:"skipped"` // lines that had expired; also keys that existed, if the line may not replace them
	Revision int64 `json:"revision"`

	// Kept is the number of keys that an undo has not reverted, because they had changed again.
	Kept int64 `json:"kept,omitempty"`

	// FirstRevision is the revision of the first key that an undo changed. It is zero for an import.
	FirstRevision int64 `json:"first_revision,omitempty"`

	Tokens *RestoredTokens `json:"tokens,omitempty"` // only for a restore of a backup with tokens
}

// History is the response to GET /v1/kv/{key}?history=N: the versions of the key, newest first.
type History struct {
	Revision int64 `json:"revision"`
	// CompactRevision is the latest revision whose changes are no longer available, or 0 if all are available.
	CompactRevision int64   `json:"compact_revision"`
	Items           []Entry `json:"items"`
}

// Lease describes a lease. Durations are in Go's format, such as "29.5s".
type Lease struct {
	ID        int64    `json:"id,string"` // in JSON, a decimal number in a string
	TTL       string   `json:"ttl"`
	Remaining string   `json:"remaining"` // until it ends, if it is not renewed
	Keys      []string `json:"keys"`      // the first 1,000 attached keys; KeysB64 has those that are not UTF-8
	KeyCount  int      `json:"key_count"` // all attached keys

	KeysB64 [][]byte `json:"keys_b64,omitempty"`
}

// LeaseList is the response to GET /v1/leases, sorted by ID.
type LeaseList struct {
	Leases []Lease `json:"leases"`
	Next   string  `json:"next,omitempty"` // cursor for after=; absent on the last page
}

// TxnResult is the response to POST /v1/txn.
type TxnResult struct {
	Succeeded bool       `json:"succeeded"` // the comparisons held: `then` was executed, otherwise `else`
	Revision  int64      `json:"revision"`  // of the store after the transaction
	Results   []OpResult `json:"results"`   // one per operation, in order
}

// OpResult is the result of one operation. The field that is set shows its kind.
type OpResult struct {
	Put    *Entry     `json:"put,omitempty"` // as stored, without its value
	Delete *DeleteOp  `json:"delete,omitempty"`
	Get    *GetResult `json:"get,omitempty"`
}

// DeleteOp is the result of a delete in a transaction.
type DeleteOp struct {
	Deleted int64 `json:"deleted"`
}

// GetResult is the result of a get in a transaction.
type GetResult struct {
	Count int     `json:"count"` // matching keys, regardless of the limit
	Items []Entry `json:"items"`
}

// Change is one message of a watch: all events of one revision, or a notification. In NDJSON it is
// one line, and in an event stream (SSE) the data of one event.
type Change struct {
	// Revision of the events. To resume after a disconnect, send it as Last-Event-ID.
	Revision int64   `json:"revision"`
	Events   []Event `json:"events,omitempty"`
	// Initial is set if the events are the entries that existed when the watch started (initial=true), and
	// Revision was the revision of the store at that moment. More is set if another such message follows; a
	// watch that is disconnected before the last one has to start over.
	Initial bool `json:"initial,omitempty"`
	More    bool `json:"more,omitempty"`
	// Progress is set if all matching changes up to Revision have been sent.
	Progress bool `json:"progress,omitempty"`
	// Overflow is set if the watch ends because the client read too slowly. To resume, send Revision as
	// Last-Event-ID.
	Overflow bool `json:"overflow,omitempty"`
	// Compacted is set if the watch ends because changes that it has not sent are no longer available, namely
	// those up to CompactRevision. Start over with initial=true.
	Compacted       bool  `json:"compacted,omitempty"`
	CompactRevision int64 `json:"compact_revision,omitempty"`

	// ClusterID is the cluster to which Revision belongs, as in [List].
	ClusterID string `json:"-"`
}

// Event is one change of one key.
type Event struct {
	Type  string `json:"type"`           // EventPut or EventDelete
	Entry Entry  `json:"entry"`          // as stored; for a delete, only key and revision
	Prev  *Entry `json:"prev,omitempty"` // the previous entry, with prev=true
}

// Types of events.
const (
	EventPut    = "put"
	EventDelete = "delete"
)
