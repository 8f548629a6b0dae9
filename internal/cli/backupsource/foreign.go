package backupsource

import (
	"bufio"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"pontoon/internal/cli/display"
	"pontoon/internal/cli/keyfiles"
	"pontoon/internal/frontend/backup"
)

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
			return fmt.Errorf("%s: %w", display.OneLine(name), err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	PrintNotes(c, notes)
	s.Foreign = true
	return s, nil
}

// PrintNotes says what a source has left out. It must have been read to its end.
func PrintNotes(c *cobra.Command, n *keyfiles.Notes) {
	for _, line := range n.Lines() {
		c.PrintErrln(line)
	}
}
