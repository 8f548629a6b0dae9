package undo

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestPatterns(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		pattern, key := rapid.StringMatching(`[ab*]{1,6}`).Draw(t, "pattern"), rapid.StringMatching(`[ab/]{1,6}`).Draw(t, "key")
		want := regexp.MustCompile(fmt.Sprintf("^%s$", strings.ReplaceAll(pattern, "*", ".*"))).MatchString(key)
		s := Select(nil, nil, []string{pattern})
		if got := s.Has(key); got != want {
			t.Fatalf("the pattern %q selects %q: %v, want %v", pattern, key, got, want)
		}
		if want && !s.Spans()[0].Contains(key) {
			t.Fatalf("the span of the pattern %q is %+v, want it to contain %q", pattern, s.Spans()[0], key)
		}
	})
}

// Each part of a pattern costs time for every key, even an empty one.
func TestConsecutiveWildcardsCountAsOne(t *testing.T) {
	s := Select(nil, nil, []string{"a" + strings.Repeat("*", 4000) + "b"})
	if len(s[0]) != 2 {
		t.Fatalf("the pattern has %d parts, want 2", len(s[0]))
	}
}
