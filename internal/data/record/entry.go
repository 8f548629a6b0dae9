package record

// MaxKeySize is the maximum length of a key in bytes. kv.VerifySnapshot relies on it to run in constant memory.
const MaxKeySize = 64<<10 - 1

// Entry is one key in the state. Do not modify Value: it is the state's own memory, which its
// clones share.
type Entry struct {
	Key            string
	Value          []byte
	CreateRevision int64 // store revision that created the key, at least 1
	ModRevision    int64 // store revision of the last put
	Version        int64 // number of puts since the key was created, from 1
	Lease          int64 // ID of its lease, or 0 if it has none
	// Expires is the wall-clock time when the lease ends, in Unix milliseconds. It is only for
	// display, and changes when the lease is renewed. It is 0 if the key has no lease, or if the entry is part
	// of the history.
	Expires int64
}

// Exists reports whether e is an entry, and not the zero Entry that stands for an absent key.
func (e *Entry) Exists() bool { return e.ModRevision != 0 }

// Size returns the combined length of the key and the value.
func (e *Entry) Size() int64 { return int64(len(e.Key)) + int64(len(e.Value)) }

// IsLeaseID reports whether a lease can have this ID. Zero means no lease. The ID -1 is reserved, because
// the history cannot encode it, and the lease clock uses it as a placeholder.
func IsLeaseID(id int64) bool { return id != 0 && id != -1 }
