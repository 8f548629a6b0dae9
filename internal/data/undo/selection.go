package undo

import (
	"net/url"
	"regexp"
	"slices"
	"strings"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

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
		s = append(s, strings.Split(wildcards.ReplaceAllString(pattern, "*"), "*"))
	}
	return s
}

// wildcards matches consecutive wildcards, which mean the same as one. Without them, each inner part of a pattern
// consumes a byte of the key, so a long pattern cannot make a short key slow to match.
var wildcards = regexp.MustCompile(`\*{2,}`)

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

// names reports whether the key itself is selected, not just a prefix or a pattern that it matches.
func (s Selection) names(key string) bool {
	return slices.ContainsFunc(s, func(parts []string) bool { return len(parts) == 1 && parts[0] == key })
}

func isPrefix(parts []string) bool { return len(parts) == 2 && parts[1] == "" }

// hasPattern reports whether s has anything other than keys and prefixes.
func (s Selection) hasPattern() bool {
	return slices.ContainsFunc(s, func(parts []string) bool { return len(parts) > 1 && !isPrefix(parts) })
}

// within returns the selected keys in a scope, which contains at least one of them. An empty s means all keys. If s has
// a pattern, the scope must be a single key or all keys.
func (s Selection) within(limit scope) (narrowed Selection) {
	if limit.isKey {
		return Selection{{limit.prefix}}
	}
	containsScope := func(parts []string) bool { return isPrefix(parts) && strings.HasPrefix(limit.prefix, parts[0]) }
	if len(s) == 0 || slices.ContainsFunc(s, containsScope) {
		return Selection{{limit.prefix, ""}}
	}
	for _, parts := range s {
		if strings.HasPrefix(parts[0], limit.prefix) {
			narrowed = append(narrowed, parts)
		}
	}
	return narrowed
}

// query returns the options of the HTTP API that select these keys. It does not mix patterns with other options if it
// can avoid that, because the command line does not accept such a mixture.
func (s Selection) query() url.Values {
	onlyPrefixes := !slices.ContainsFunc(s, func(parts []string) bool { return !isPrefix(parts) || parts[0] == "" })
	oneKey := len(s) == 1 && len(s[0]) == 1
	q := url.Values{}
	for _, parts := range s {
		switch {
		case !onlyPrefixes && !oneKey && !strings.Contains(parts[0], "*"):
			q.Add("match", strings.Join(parts, "*"))
		case isPrefix(parts):
			q.Add("prefix", parts[0])
		default:
			q.Add("key", parts[0])
		}
	}
	return q
}

// Spans returns, for each pattern, the span that contains its keys. A client needs the right to read all of them.
func (s Selection) Spans() (spans []record.Span) {
	for _, parts := range s {
		span := record.Prefix(parts[0])
		if len(parts) == 1 {
			span = record.SingleKey(parts[0])
		}
		spans = append(spans, span)
	}
	return spans
}

// ascend calls f for each selected entry of v within a span, in ascending order of keys, until f fails.
func (s Selection) ascend(v *kv.View, within record.Span, f func(*record.Entry) error) (err error) {
	var current record.Entry // reused, because it is on the heap
	for _, span := range record.MergeSpans(s.Spans()) {
		v.Ascend(intersect(span, within), func(e record.Entry) bool {
			if s.Has(e.Key) {
				current = e
				err = f(&current)
			}
			return err == nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// intersect returns the keys that are in both spans.
func intersect(a, b record.Span) record.Span {
	a.Start = max(a.Start, b.Start)
	if a.End == "" || (b.End != "" && b.End < a.End) {
		a.End = b.End
	}
	return a
}
