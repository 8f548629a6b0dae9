package backup

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Backups of release 0.2.0 count if their content shows that they are of this cluster.
func TestAdopt(t *testing.T) {
	entry := func(key, value string, create, mod int) string {
		return fmt.Sprintf(`{"key":%q,"value":%q,"create_revision":%d,"mod_revision":%d}`, key, value, create, mod)
	}
	backup := func(revision int, entries ...string) string {
		end := fmt.Sprintf(`{"end":true,"items":%d,"revision":%d}`, len(entries), revision)
		return strings.Join(append(entries, end), "\n") + "\n"
	}
	now := backup(20, entry("a", "1", 1, 1), entry("c", "new", 3, 18), entry("d", "1", 4, 4), entry("e", "1", 15, 15))
	for name, c := range map[string]struct {
		old  string
		ours bool
	}{
		"same": {now, true},
		"earlier": {
			backup(10, entry("a", "1", 1, 1), entry("b", "gone", 2, 2), entry("c", "old", 3, 8), entry("d", "1", 4, 4)), true,
		},
		"created again": {
			backup(10, entry("a", "1", 1, 1), entry("c", "old", 3, 8), entry("d", "1", 4, 4), entry("e", "old", 9, 9)), true,
		},
		"ends with a write": {backup(4, entry("a", "1", 1, 1), entry("c", "old", 3, 3), entry("d", "1", 4, 4)), true},

		"another key":      {backup(10, entry("b", "1", 1, 1), entry("c", "old", 3, 8), entry("d", "1", 4, 4)), false},
		"another creation": {backup(10, entry("a", "1", 1, 1), entry("c", "old", 2, 8), entry("d", "1", 4, 4)), false},
		"another change":   {backup(10, entry("a", "1", 1, 2), entry("c", "old", 3, 8), entry("d", "1", 4, 4)), false},

		"another value":       {backup(10, entry("a", "2", 1, 1), entry("c", "old", 3, 8), entry("d", "1", 4, 4)), false},
		"another revision":    {backup(10, entry("a", "1", 2, 2), entry("c", "old", 3, 8), entry("d", "1", 4, 4)), false},
		"a key is missing":    {backup(10, entry("a", "1", 1, 1), entry("d", "1", 4, 4)), false},
		"the last is missing": {backup(10, entry("a", "1", 1, 1), entry("c", "old", 3, 8)), false},
		"later":               {strings.Replace(now, `"revision":20`, `"revision":21`, 1), false},
		"the same setup, and more": {
			backup(2, entry("a", "1", 1, 1), entry("x", "1", 2, 2), entry("y", "1", 2, 2)), false,
		},
		"nothing in common": {backup(1), false},
		"empty":             {backup(0), false},
		"truncated":         {strings.TrimSuffix(now, "}\n"), false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := schedule(t.TempDir())
				s.Adopt, s.Keep = true, 3
				s.Write = func(_ context.Context, w io.Writer) error { _, err := io.WriteString(w, now); return err }
				old := "pontoon-3-19991231T230000Z.ndjson"
				if err := os.WriteFile(filepath.Join(s.Dir, old), []byte(c.old), 0o600); err != nil {
					t.Fatal(err)
				}
				want := []string{old, named(1, "000000")}
				if c.ours {
					want[0] = named(0, "19991231T230000")
				}
				got := run(t, s, time.Minute)
				if !slices.Equal(got, want) {
					t.Errorf("the files are %q, want %q", got, want)
				}
				got = run(t, s, 3*time.Hour)
				if slices.Contains(got, want[0]) == c.ours {
					t.Errorf("after three more backups, the files are %q", got)
				}
			})
		})
	}
}

// Adopted backups count toward Keep immediately. Links and files with other names are left alone.
func TestAdoptedBackupsAreDeleted(t *testing.T) {
	s := schedule(t.TempDir())
	s.Adopt, s.Keep = true, 1
	others := []string{
		"19991231T200000Z.ndjson", "pontoon-3-19991231T210000Z.ndjson", "pontoon-4-19991231T220000Z.ndjson",
		named(0, "000000"),
	}
	write(t, s.Dir, others[0], others[2], "pontoon-3-19991231T230000Z.ndjson")
	for _, link := range []string{others[1], others[3]} {
		if err := os.Symlink(others[0], filepath.Join(s.Dir, link)); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.once(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got, want := list(t, s.Dir), append(others, s.verified.name); !slices.Equal(got, want) {
		t.Errorf("the files are %q, want %q", got, want)
	}
}
