package record

import (
	"cmp"
	"slices"
	"strings"
)

// Span is a range of keys: Start ≤ key < End in byte order. An empty End means no upper limit, so
// the zero Span contains all keys.
type Span struct{ Start, End string }

// SingleKey returns the span that contains only key.
func SingleKey(key string) Span { return Span{key, key + "\x00"} }

// Prefix returns the span of all keys that start with p.
func Prefix(p string) Span {
	end := []byte(p)
	for len(end) > 0 && end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	if len(end) > 0 {
		end[len(end)-1]++
	}
	return Span{p, string(end)}
}

// Contains reports whether key is in the span.
func (s Span) Contains(key string) bool { return key >= s.Start && (s.End == "" || key < s.End) }

// Covers reports whether other lies within the span.
func (s Span) Covers(other Span) bool {
	endsWithin := s.End == "" || (other.End != "" && other.End <= s.End)
	return s.Start <= other.Start && endsWithin
}

// Empty reports whether the span cannot contain any key.
func (s Span) Empty() bool { return s.End != "" && s.Start >= s.End }

// IsSingleKey reports whether the span has the form that SingleKey returns.
func (s Span) IsSingleKey() bool {
	start, ok := strings.CutSuffix(s.End, "\x00")
	return ok && start == s.Start
}

// MergeSpans returns spans that contain the same keys, ascending and disjoint. It reuses the slice.
func MergeSpans(spans []Span) []Span {
	spans = slices.DeleteFunc(spans, Span.Empty)
	slices.SortFunc(spans, func(a, b Span) int { return cmp.Compare(a.Start, b.Start) })
	merged := spans[:0]
	for _, span := range spans {
		if len(merged) == 0 {
			merged = append(merged, span)
			continue
		}

		last := &merged[len(merged)-1]
		if last.End == "" {
			break // it already contains all later keys
		}
		if last.End < span.Start {
			merged = append(merged, span)
		} else if span.End == "" || span.End > last.End {
			last.End = span.End
		}
	}
	return merged
}

// CommonPrefix returns the longest prefix that two keys share.
func CommonPrefix(a, b string) string {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return a[:n]
}
