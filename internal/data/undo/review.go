package undo

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash"
	"slices"
	"strconv"
	"strings"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// Guard identifies the changes that a dry run has shown, and their source.
//
// Guards appear in logs and pull requests. With a plain hash of the changes, anyone could test guesses of a password, so
// the tags are HMACs. Their key must be known to all members and to no client, and a dry run cannot store one. The
// members' instance IDs qualify, even in a cluster without a secret. The first one makes the tags, and each is accepted,
// so a guard survives all membership changes except the removal of that member.
//
// Guards outlive releases in the messages of commits, so their length and the tag of the changes are permanent.
type Guard struct {
	Revision int64   // that the source was compared with; zero if there is no guard
	changes  [9]byte // the tag of the changes, and of the versions that they replace; it allows writing them
	source   [3]byte // the tag of the source and the options; it can be short, because it allows no write
}

// ParseGuard is the inverse of Guard.String.
func ParseGuard(text string) (g Guard, ok bool) {
	revision, tags, _ := strings.Cut(text, "-")
	decoded, err := hex.DecodeString(tags)
	if err != nil || len(decoded) != len(g.changes)+len(g.source) {
		return g, false
	}
	copy(g.changes[:], decoded)
	copy(g.source[:], decoded[len(g.changes):])
	g.Revision, err = strconv.ParseInt(revision, 10, 64)
	return g, err == nil && g.Revision > 0
}

func (g Guard) String() string { return fmt.Sprintf("%d-%x%x", g.Revision, g.changes, g.source) }

// NewGuard returns the guard for the changes that were planned at a revision.
func (m *Match) NewGuard(revision int64, changes []Change) Guard {
	g := Guard{Revision: revision}
	copy(g.changes[:], g.sign(digestChanges(changes), m.InstanceIDs[0]))
	copy(g.source[:], g.sign(m.digestSource(), m.InstanceIDs[0]))
	return g
}

// checkGuard returns errs.Precondition unless the changes are the reviewed ones, or there are none because those have
// been made. Other keys may have changed, even under the prefix: if that matters to the source, its changes differ.
func (m *Match) checkGuard(h history.History, changes []Change) error {
	isReviewed := m.isTagOf(m.Guard.changes[:], digestChanges(changes))
	if len(changes) == 0 {
		if isReviewed || m.isTagOf(m.Guard.source[:], m.digestSource()) {
			return nil
		}
		return m.checkMade(h)
	}
	if !isReviewed && !reaches(h, m.Guard.Revision) {
		return outdatedGuardError()
	}

	// The tag covers the version of each existing key, so one such key proves that the changes have never been made. Only
	// the history can tell whether a missing key has existed in between, as before a rollback.
	onlyCreates := !slices.ContainsFunc(changes, func(c Change) bool { return c.Before.Exists() })
	failure := &errs.Error{Err: errs.Precondition, Hint: reviewAgainHint}
	if !isReviewed {
		failure.Detail = "these are not the changes that were reviewed: the source, the options, a key, " +
			"or the cluster's members have changed"
	} else if onlyCreates && !reaches(h, m.Guard.Revision) {
		failure.Detail = "cannot tell whether these new keys were deployed and then rolled back or erased, because the history " +
			"no longer reaches back to the review; " + historyLossCauses
	}
	isChanged := func(key string) bool {
		_, found := slices.BinarySearchFunc(changes, key, func(c Change, key string) int { return strings.Compare(c.After.Key, key) })
		return found
	}
	err := m.scanSinceReview(h, isChanged, func(e history.Event) {
		failure.Detail = m.describeChange(h, e.Entry.Key, e.Revision, m.Guard.Revision)
	})
	if err != nil || failure.Detail == "" {
		return err
	}
	return failure
}

// historyLossCauses follows the statement that the history does not reach a revision.
const historyLossCauses = "it has turned over or was erased, or the cluster was restored or recovered"

// reaches reports whether a revision is from this cluster's history, which has all later changes. That is never true for
// a revision from before a restore or a recovery, because both skip revisions.
func reaches(h history.History, revision int64) bool {
	return h.Compacted() <= revision && revision <= h.Revision()
}

// outdatedGuardError returns the error for a guard that does not match, and whose review the history does not reach. A
// cluster keeps no record of a restore or a recovery, and a tag cannot tell lost members from other changes. So the error
// names both.
func outdatedGuardError() error {
	return &errs.Error{
		Err: errs.Precondition,
		Detail: "the guard does not match, and its review is not in this cluster's history: a restore or a recovery invalidates " +
			"earlier guards; if there was none, the cluster, its members, a key, the source or the options have changed",
		Hint: reviewAgainHint,
	}
}

// checkMade returns errs.Precondition unless the history has a revision with exactly the reviewed changes.
func (m *Match) checkMade(h history.History) error {
	var revision int64
	digest := sha256.New() // of the changes at that revision
	wasMade := false
	endRevision := func() {
		wasMade = wasMade || m.isTagOf(m.Guard.changes[:], digest.Sum(nil))
		digest.Reset()
	}
	err := m.scanSinceReview(h, record.Prefix(m.Prefix).Contains, func(e history.Event) {
		if e.Revision != revision {
			endRevision()
			revision = e.Revision
		}
		digestChange(digest, e.Prev.ModRevision, &Version{Key: e.Entry.Key, Value: e.Entry.Value, Exists: !e.Deleted})
	})
	endRevision()
	if err != nil || wasMade {
		return err
	}
	if !reaches(h, m.Guard.Revision) {
		return outdatedGuardError()
	}
	return &errs.Error{
		Err:    errs.Precondition,
		Detail: "the keys match this source, but it is not the reviewed one, and the history does not show the reviewed changes",
		Hint:   "check the commit, the prefix and the options; if they are right, " + reviewAgainHint,
	}
}

// scanSinceReview visits the events of the selected keys that the history has after the review, in ascending order. It
// skips those that only affect versions with a lease. The values are valid only during the call.
func (m *Match) scanSinceReview(h history.History, selects func(key string) bool, visit func(history.Event)) (err error) {
	expand := func(e history.Event, _ int) (next, prev bool) {
		isSelected := selects(e.Entry.Key)
		return isSelected, isSelected
	}
	h.Scan(m.Guard.Revision+1, []record.Span{record.Prefix(m.Prefix)}, expand, func(e history.Event) bool {
		wasPermanent := e.Prev.Exists() && e.Prev.Lease == 0
		isPermanent := !e.Deleted && e.Entry.Lease == 0
		if selects(e.Entry.Key) && (wasPermanent || isPermanent) {
			visit(e)
		}
		err = m.Stop()
		return err == nil
	})
	return err
}

// isTagOf reports whether a member has made a tag of the guard for a digest.
func (m *Match) isTagOf(tag, digest []byte) bool {
	return slices.ContainsFunc(m.InstanceIDs, func(id uint64) bool {
		return hmac.Equal(tag, m.Guard.sign(digest, id)[:len(tag)])
	})
}

func (m *Match) digestSource() []byte {
	h := sha256.New()
	fmt.Fprintf(h, "source %q %t\n", m.Prefix, m.Delete)
	for i := range m.versions {
		if v := &m.versions[i]; !m.skips(v) {
			digestChange(h, 0, v)
		}
	}
	return h.Sum(nil)
}

func digestChanges(changes []Change) []byte {
	h := sha256.New()
	for i := range changes {
		digestChange(h, changes[i].Before.ModRevision, changes[i].After)
	}
	return h.Sum(nil)
}

func digestChange(h hash.Hash, replaces int64, after *Version) {
	fmt.Fprintf(h, "%q %d %t %d\n", after.Key, replaces, after.Exists, len(after.Value))
	h.Write(after.Value)
}

func (g Guard) sign(digest []byte, key uint64) []byte {
	mac := hmac.New(sha256.New, binary.BigEndian.AppendUint64(nil, key))
	fmt.Fprintf(mac, "review %d %x", g.Revision, digest)
	return mac.Sum(nil)
}
