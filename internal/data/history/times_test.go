package history

import "testing"

// The number of timestamps is limited, even if the history is never compacted. The oldest revisions lose theirs first.
func TestTimesAreBounded(t *testing.T) {
	s := newStore(DefaultLimits)
	for i := range int64(maxMarks + 1) {
		s.SetTime(i+1, i+1)
	}
	if got := s.read().FirstTime().Unix(); got != 2 {
		t.Errorf("after one timestamp too many, the oldest is at second %d, want 2", got)
	}
}
