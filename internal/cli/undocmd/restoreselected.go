package undocmd

import (
	"bufio"
	"fmt"
	"io"
	"net/url"
	"slices"

	"pontoon/api"
	"pontoon/internal/cli/core"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend/backup"
)

// restoreSelected sends the selected part of a backup to a member, as the source of an undo.
func restoreSelected(c *core.Call, f *planFlags, s *backup.Source, allowAnonymous bool) error {
	if f.delete {
		if err := checkSelection(f, s); err != nil {
			return err
		}
	}
	lines := &selectedLines{source: s, keys: undo.Select(nil, f.prefixes, f.patterns)}
	u := undoRequest{call: c, flags: f, query: url.Values{}, backup: lines}
	f.addTo(u.query)
	if allowAnonymous {
		u.query.Set("allow_anonymous", "true")
	}
	return u.run()
}

// checkSelection returns an error if the backup has no key for one of the prefixes or patterns. The backup is then
// probably the wrong one, and --delete would delete all of these keys.
func checkSelection(f *planFlags, s *backup.Source) error {
	names := slices.Concat(f.prefixes, f.patterns)
	terms := undo.Select(nil, f.prefixes, f.patterns) // in the same order
	found := make([]bool, len(terms))
	err := readKeys(s, func(l backupfile.Line) error {
		if l.Key == "" || l.Leased() {
			return nil
		}
		for i := range terms {
			found[i] = found[i] || terms[i:i+1].Has(l.Key)
		}
		return nil
	})
	if i := slices.Index(found, false); err == nil && i >= 0 {
		return core.Exit(2,
			fmt.Sprintf("nothing was changed: %s has no key without a lease for %q, so --delete would delete all "+
				"such keys\ncheck the file and the selection; to delete keys, use pontoon del", s.Name, names[i]))
	}
	return err
}

// selectedLines is a backup that is filtered to the selected keys.
type selectedLines struct {
	source *backup.Source
	keys   undo.Selection
}

// hasOnlyKeysOutside reports whether the backup contains at least one selected key, and none of those keys was skipped.
func (s *selectedLines) hasOnlyKeysOutside(skipped api.PlanKeys) (bool, error) {
	isSkipped := map[string]bool{}
	for _, e := range skipped.Items {
		isSkipped[e.Key] = true
	}
	hasKeys := false
	hasSkipped := len(skipped.Items) < skipped.Count // the plan does not list them all
	err := readKeys(s.source, func(l backupfile.Line) error {
		if l.Key != "" && s.keys.Has(l.Key) {
			hasKeys = true
			hasSkipped = hasSkipped || isSkipped[l.Key]
		}
		return nil
	})
	return hasKeys && !hasSkipped, err
}

// open returns the content, which the caller must close.
func (s *selectedLines) open() io.ReadCloser {
	r, w := io.Pipe()
	go func() { w.CloseWithError(s.write(w)) }()
	return r
}

func (s *selectedLines) write(w io.Writer) error {
	out := bufio.NewWriter(w)
	end := api.Trailer{End: true, Revision: s.source.End.Revision}
	err := readKeys(s.source, func(l backupfile.Line) error {
		if l.Key == "" || !s.keys.Has(l.Key) {
			return nil
		}
		end.Items++
		_, err := fmt.Fprintf(out, "%s\n", l.Raw)
		return err
	})
	if err != nil {
		return err
	}
	if _, err := out.Write(backupfile.AppendTrailer(nil, end)); err != nil {
		return err
	}
	return out.Flush()
}

// readKeys calls visit for each line of a backup. Line.Value may be empty, but Line.Raw is complete.
func readKeys(s *backup.Source, visit func(backupfile.Line) error) error {
	in, err := s.Reader()
	if err != nil {
		return err
	}
	_, err = backupfile.ReadKeys(in, visit)
	return err
}

// addForeign writes all keys of another store into one that is in use. As in any whole restore, they replace existing
// values. But no client has seen their revisions, so the history stays, and a member can make the plan.
func (r *restore) addForeign() error {
	r.flags.patterns = []string{"*"}
	r.flags.overwrite = true
	return restoreSelected(r.call, r.flags, r.source, r.allowAnonymous)
}
