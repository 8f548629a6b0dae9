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
		if s := Select(nil, nil, []string{pattern}); s.Has(key) != want || want && !s.Spans()[0].Contains(key) {
			t.Fatalf("want %v", want)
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
