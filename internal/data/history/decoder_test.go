package history

import (
	"errors"
	"testing"

	"pontoon/internal/data/codec"
)

// A snapshot omits archived values that are still current. If the current entry is missing, the value must not become
// empty.
func TestSharedValueMustExist(t *testing.T) {
	s := full(t)
	delete(s.entries, "a")
	if _, err := s.reload(); !errors.Is(err, codec.ErrCorrupt) {
		t.Errorf("decoding without the current entry returned %v, want %v", err, codec.ErrCorrupt)
	}
}
