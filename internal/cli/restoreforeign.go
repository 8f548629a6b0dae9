package cli

import (
	"bufio"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"pontoon/internal/cli/keyfiles"
	"pontoon/internal/frontend/backup"
)

// This file lets restore read the output of Consul and etcdctl.

// openForeign converts the output of another store to a backup in a temporary file. So the whole file is checked before
// anything is written, and all options of restore apply.
func openForeign(c *cobra.Command, o backup.Opener, name string, file *bufio.Reader) (*backup.Source, error) {
	scratch, err := backup.Stage(os.TempDir())
	if err != nil {
		return nil, err
	}
	defer scratch.Close()

	notes := &keyfiles.Notes{}
	s, err := o.Stream(c.Context(), name, func(w io.Writer) error {
		keys, err := keyfiles.FromFile(file)
		if err == nil {
			keys.Notes = notes
			err = keys.Sorted(c.Context(), scratch).WriteExport(w, "")
		}
		if err != nil {
			return fmt.Errorf("%s: %w", oneLine(name), err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	printNotes(c, notes)
	s.Foreign = true
	return s, nil
}

// addForeign writes all keys of another store into one that is in use. As in any whole restore, they replace existing
// values. But no client has seen their revisions, so the history stays, and a member can make the plan.
func (r *restore) addForeign() error {
	r.flags.patterns = []string{"*"}
	r.flags.overwrite = true
	return r.restoreSelected(r.flags, r.source, r.allowAnonymous)
}
