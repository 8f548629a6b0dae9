package history

import "testing"

// The number of times is limited, even if the history is never compacted. The oldest revisions lose theirs first.
func TestTimesAreBounded(t *testing.T) {
	s := newStore(DefaultLimits)
	for i := range int64(maxMarks + 1) {
		s.SetTime(i+1, i+1)
	}
	if got := s.read().FirstTime().Unix(); got != 2 {
		t.Errorf("after one time too many, the oldest is second %d, want 2", got)
	}
}
