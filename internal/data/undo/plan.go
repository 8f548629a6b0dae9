// Package undo finds out what has happened to keys, and brings them back.
//
// A Log is a part of the history. A Source provides older versions of keys: from before a range of revisions, from a
// revision in the history, or from a backup. An Undo compares these versions with the store, and turns the differences
// into a plan and into transactions. So undo and restore have the same rules, whatever the source.
//
//	log.go          the changes in a range of revisions
//	revision.go     those of one revision
//	summary.go      how many keys they affect, and where
//	actions.go      the rows of pontoon history, each with the arguments that undo it
//	lookup.go       the arguments for a user who has selected only keys
//	selection.go    which keys are selected
//	source.go       older versions of keys
//	versionlist.go  their compact form
//	plan.go         what happens to each key
//	undo.go         the transactions
//	match.go        the same plan for pontoon apply, in a single transaction
//	review.go       the guard that ties pontoon apply to pontoon diff
package undo

import (
	"bytes"
	"cmp"
	"strings"
	"unicode/utf8"

	"pontoon/api"
	"pontoon/internal/data/record"
)

// Planner builds a plan key by key. With the zero options, it does not touch keys that have changed since the mistake.
type Planner struct {
	Plan      api.Plan
	Overwrite bool // also revert the keys that have changed since
	Delete    bool // also delete the keys that have been created since
	// Leases includes keys with leases, for a plan that is only shown, or a restore that brings back their TTLs too.
	// Otherwise, a lock or a service registration would come back as a permanent key, or would be taken from its holder.
	Leases bool
	// CountsOnly omits the keys and values, for a plan that is applied and not shown.
	CountsOnly bool
	// Start is the first key that the plan lists, so that a client can read a long plan in parts. All keys are counted.
	Start string

	tried  map[*api.PlanKeys]int // keys for Plan.Values, including those that did not fit
	listed map[*api.PlanKeys]int // bytes
	shown  map[*api.PlanKeys]int // bytes in Plan.Values
}

// maxListedBytes limits the keys that a group of a plan lists.
const maxListedBytes = 256 << 10

// These limits on Plan.Values apply to each group, so that many created keys do not hide an overwritten one.
const (
	maxValueKeys   = 20
	maxValuesBytes = 128 << 10
)

// Add compares an old version of a key with its current entry, which is zero if the key is missing. It reports whether
// the plan changes the key.
func (p *Planner) Add(old *Version, now *record.Entry) (changes bool) {
	group := p.groupFor(old, now)
	if group == nil {
		return false
	}

	group.Count++
	changes = p.changesKeys(group)
	if p.CountsOnly || old.Key < p.Start {
		return changes
	}
	p.list(group, old.Key, cmp.Or(old.ModRevision, now.ModRevision))
	if changes {
		p.showValues(group, old, now)
	}
	return changes
}

// showValues adds the values of a group's latest key to the plan, if the key is text and there is space.
func (p *Planner) showValues(group *api.PlanKeys, old *Version, now *record.Entry) {
	if p.tried == nil {
		p.tried = map[*api.PlanKeys]int{}
		p.shown = map[*api.PlanKeys]int{}
	}
	p.tried[group]++
	size := len(old.Key) + len(old.Value) + len(now.Value)
	if old.Key == p.Start { // so that a client can read values of any size, one key at a time
		size = 0
	}
	if p.tried[group] > maxValueKeys || p.shown[group]+size > maxValuesBytes {
		return
	}
	if !utf8.ValidString(old.Key) {
		return
	}
	p.shown[group] += size

	value := api.PlanValue{Key: strings.Clone(old.Key), CurrentLeased: now.Lease != 0, RestoredLeased: old.Leased}
	if now.ModRevision != 0 {
		value.Current, value.CurrentB64 = textOrBytes(now.Value)
	}
	if old.Exists {
		value.Restored, value.RestoredB64 = textOrBytes(old.Value)
	}
	p.Plan.Values = append(p.Plan.Values, value)
}

// textOrBytes returns a copy of value: as text if it is UTF-8, and otherwise as bytes.
func textOrBytes(value []byte) (*string, []byte) {
	if utf8.Valid(value) {
		return new(string(value)), nil
	}
	return nil, bytes.Clone(value)
}

// groupFor decides what happens to a key. It returns nil if the key does not differ from its old version.
func (p *Planner) groupFor(old *Version, now *record.Entry) *api.PlanKeys {
	exists := now.ModRevision != 0
	gainedLease := now.Lease != 0 && !old.Leased // the key will expire, whatever its value
	if old.Exists == exists && bytes.Equal(old.Value, now.Value) && !gainedLease {
		return nil
	}

	leased := old.Leased || now.Lease != 0
	changedSince := now.ModRevision != old.ReplacedBy
	forced := p.Overwrite || (p.Delete && !old.Exists)
	switch {
	case leased && !p.Leases:
		return &p.Plan.Leased
	case changedSince && !forced:
		return &p.Plan.Keep
	case !old.Exists:
		return &p.Plan.Delete
	case !exists:
		return &p.Plan.Create
	}
	return &p.Plan.Overwrite
}

// changesKeys reports whether the plan changes the keys of a group, which may be nil.
func (p *Planner) changesKeys(group *api.PlanKeys) bool {
	return group == &p.Plan.Create || group == &p.Plan.Overwrite || group == &p.Plan.Delete
}

// list lists a key in a group, if there is space.
func (p *Planner) list(group *api.PlanKeys, key string, revision int64) {
	if p.listed == nil {
		p.listed = map[*api.PlanKeys]int{}
	}
	p.listed[group] += len(key) + 64
	if p.listed[group] <= maxListedBytes {
		// A key shares its memory with its value, which the plan must not keep.
		group.Items = append(group.Items, api.Entry{Key: strings.Clone(key), ModRevision: revision})
	}
}
