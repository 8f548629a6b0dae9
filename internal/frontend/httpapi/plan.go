package httpapi

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"pontoon/api"
	"pontoon/internal/data/kv"
)

// This file decides which keys are brought back from an older state. Undo reads that state from the history, and
// pontoon restore from a backup.

// Selection is a union of key patterns. Each one is the list of the literal parts between its wildcards.
type Selection [][]string

// Select returns a Selection of the given keys, prefixes and patterns. In a pattern, * matches any bytes, including
// slashes, and no other character is special.
func Select(keys, prefixes, patterns []string) (s Selection) {
	for _, key := range keys {
		s = append(s, []string{key})
	}
	for _, prefix := range prefixes {
		s = append(s, []string{prefix, ""})
	}
	for _, pattern := range patterns {
		s = append(s, strings.Split(pattern, "*"))
	}
	return s
}

// Has reports whether the key is selected.
func (s Selection) Has(key string) bool {
	return slices.ContainsFunc(s, func(parts []string) bool { return matches(parts, key) })
}

// matches reports whether the key matches one pattern. Taking the first occurrence of each part leaves the most input
// for the remaining parts, so there is no need to backtrack.
func matches(parts []string, key string) bool {
	rest, ok := strings.CutPrefix(key, parts[0])
	last := len(parts) - 1
	if last == 0 {
		return ok && rest == ""
	}
	for i := 1; ok && i < last; i++ {
		_, rest, ok = strings.Cut(rest, parts[i])
	}
	return ok && strings.HasSuffix(rest, parts[last])
}

// Spans returns, for each pattern, the span that contains its keys. A client needs the right to read all of them.
func (s Selection) Spans() (spans []kv.Span) {
	for _, parts := range s {
		span := kv.Prefix(parts[0])
		if len(parts) == 1 {
			span = kv.SingleKey(parts[0])
		}
		spans = append(spans, span)
	}
	return spans
}

// Planner builds a plan key by key. With the zero options, it only recreates deleted keys.
type Planner struct {
	Plan      api.Plan
	Overwrite bool // revert changed values
	Delete    bool // delete new keys
	// Leases includes keys with leases, for a restore that brings back the leases too. Otherwise, a lock or a service
	// registration would come back as a permanent key, or would be taken from its current holder.
	Leases bool

	listed map[*api.PlanKeys]int // bytes
}

// maxListedBytes limits the keys that a group of a plan lists.
const maxListedBytes = 256 << 10

// Add compares the old entry of a key with its current one, and reports whether the plan changes the key. An entry is
// zero if the key is missing.
func (p *Planner) Add(old, now *kv.Entry) (changes bool) {
	group := &p.Plan.Overwrite
	both := old.Key != "" && now.Key != ""
	leased := old.Lease != 0 || now.Lease != 0
	switch {
	case both && bytes.Equal(old.Value, now.Value), old.Key == "" && !p.Delete:
		return false
	case leased && !p.Leases:
		group = &p.Plan.Leased
	case both && !p.Overwrite:
		group = &p.Plan.Keep
	case old.Key == "":
		group = &p.Plan.Delete
	case now.Key == "":
		group = &p.Plan.Create
	}

	if p.listed == nil {
		p.listed = map[*api.PlanKeys]int{}
	}
	key := cmp.Or(old.Key, now.Key)
	p.listed[group] += len(key) + 64
	if p.listed[group] <= maxListedBytes {
		// A key shares its memory with its value, which the plan must not keep.
		item := api.Entry{Key: strings.Clone(key), ModRevision: cmp.Or(old.ModRevision, now.ModRevision)}
		group.Items = append(group.Items, item)
	}
	group.Count++
	return group != &p.Plan.Leased && group != &p.Plan.Keep
}
