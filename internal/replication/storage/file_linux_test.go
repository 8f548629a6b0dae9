package storage

import (
	"os"
	"path/filepath"
	"testing"
)

// The search for the end of a file's data also ends if the file system cannot find holes.
func TestDataEnd(t *testing.T) {
	regular := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(regular, []byte("data"), 0o600))
	for path, want := range map[string]int64{
		regular:    4,
		os.DevNull: unknownEnd, // ignores each seek
	} {
		f, err := os.Open(path)
		must(t, err)
		if got := dataEnd(f); got != want {
			t.Errorf("the data of %s ends at byte %d, want %d", path, got, want)
		}
		must(t, f.Close())
	}
}
