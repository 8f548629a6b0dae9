package kv

import (
	"github.com/cespare/xxhash/v2"

	"pontoon/internal/data/codec"
)

// maxRevocations limits the number of names in revocations. It is part of the format.
const maxRevocations = 2 * MaxTokens

// revocations records when each name last lost its token. A client certificate only names a token, so without this
// record, a new token with the same name would make the certificates of the old one valid again.
//
// Only revised commands add names. Clock advances are not revised, so a token with a TTL is added when it is created,
// with the time 0, and its expiry then only updates the time.
type revocations struct {
	byName sortedMap[string, int64] // wall-clock times in Unix milliseconds
	sum    uint64                   // of hashRevocation over byName, modulo 2^64
}

func hashRevocation(name string, wall int64) uint64 {
	return codec.Fold(xxhash.Sum64String(name), uint64(wall))
}

func (r *revocations) set(name string, wall int64) {
	r.drop(name)
	r.byName.Set(name, wall)
	r.sum += hashRevocation(name, wall)
}

func (r *revocations) drop(name string) {
	if wall, existed := r.byName.Delete(name); existed {
		r.sum -= hashRevocation(name, wall)
	}
}

func (r *revocations) code(c *codec.Coder) {
	names := r.byName.Keys()
	codec.List(c, &names, func(name *string) {
		wall, _ := r.byName.Get(*name)
		c.String(name)
		codec.Number(c, &wall)
		if c.Decoding() {
			r.set(*name, wall)
		}
	})
}

// foldInto adds the revocations to a hash of the state, unless there are none, as at level 1.
func (r *revocations) foldInto(hash uint64) uint64 {
	if r.byName.Len() == 0 {
		return hash
	}
	return codec.Fold(hash, r.sum)
}

// revoke records that the certificates for a name are invalid if they were issued up to the given time. If there are
// too many names, it forgets the earliest revocation of a name that is not in use.
func (ts *tokens) revoke(name string, wall int64) {
	before, _ := ts.revoked.byName.Get(name)
	ts.revoked.set(name, max(before, wall))
	if ts.revoked.byName.Len() <= maxRevocations {
		return
	}

	earliest := name
	earliestWall := int64(maxMillis)
	for other, wall := range ts.revoked.byName.Scan {
		if wall >= earliestWall {
			continue
		}
		if _, inUse := ts.get(other); !inUse {
			earliest = other
			earliestWall = wall
		}
	}
	ts.revoked.drop(earliest)
}

// remove deletes a token or user for a command, and reports whether it existed.
func (ts *tokens) remove(name string, c *Command) bool {
	_, existed := ts.drop(name)
	if existed && c.Revised {
		ts.revoke(name, c.Wall)
	}
	return existed
}
