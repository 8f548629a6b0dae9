package undo

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Review identifies the changes that a dry run has shown. Users know its text as the guard.
//
// Guards appear in logs and pull requests. With a plain hash of the changes, anyone could test guesses of a password, so
// the tag is an HMAC. Its key must be known to all members and to no client, and a dry run cannot store one. The
// members' instance IDs qualify, even in a cluster without a secret. The first one makes the tag, and each is accepted,
// so a guard survives all membership changes except the removal of that member.
type Review struct {
	Revision int64 // that the source was compared with; zero if there was no review
	tag      [12]byte
}

// ParseReview is the inverse of Review.String.
func ParseReview(text string) (r Review, ok bool) {
	revision, tag, _ := strings.Cut(text, "-")
	decoded, err := hex.DecodeString(tag)
	if err != nil || len(decoded) != len(r.tag) {
		return r, false
	}
	copy(r.tag[:], decoded)
	r.Revision, err = strconv.ParseInt(revision, 10, 64)
	return r, err == nil && r.Revision > 0
}

func (r Review) String() string { return fmt.Sprintf("%d-%x", r.Revision, r.tag) }

// NewReview returns the review of the changes that were planned at a revision.
func NewReview(revision int64, changes []Change, instanceIDs []uint64) Review {
	return sign(revision, digestChanges(changes), instanceIDs[0])
}

// covers reports whether r is a review of exactly these changes.
func (r Review) covers(changes []Change, instanceIDs []uint64) bool {
	digest := digestChanges(changes)
	return slices.ContainsFunc(instanceIDs, func(id uint64) bool {
		want := sign(r.Revision, digest, id)
		return hmac.Equal(r.tag[:], want.tag[:])
	})
}

func digestChanges(changes []Change) []byte {
	h := sha256.New()
	for i := range changes {
		after := changes[i].After
		fmt.Fprintf(h, "%q %d %t %d\n", after.Key, changes[i].Before.ModRevision, after.Exists, len(after.Value))
		h.Write(after.Value)
	}
	return h.Sum(nil)
}

func sign(revision int64, digest []byte, key uint64) Review {
	mac := hmac.New(sha256.New, binary.BigEndian.AppendUint64(nil, key))
	fmt.Fprintf(mac, "review %d %x", revision, digest)
	r := Review{Revision: revision}
	copy(r.tag[:], mac.Sum(nil))
	return r
}
