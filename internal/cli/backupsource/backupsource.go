// Package backupsource opens the backup that a command reads: a file, a stream, the output of another store, or one of
// the backups in a directory or a bucket.
package backupsource

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"pontoon/internal/base/secret"
	"pontoon/internal/base/textfile"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/cli/keyfiles"
	"pontoon/internal/frontend/backup"
)

// Flags are the flags of the commands that read a backup.
type Flags struct {
	backup.Opener        // without Identities, Secrets and Skipped, which find adds to a copy
	Identity      string // the file with the private keys
}

// AddFlags adds the flags that select and decrypt a backup to c.
func AddFlags(c *cobra.Command) *Flags {
	f := &Flags{}
	c.Flags().StringVar(&f.Identity, "identity", "",
		"decrypt the backup with the private key in `FILE`, from age-keygen")
	c.Flags().StringVar(&f.Cluster, "cluster", "", "in a directory, use only the backups of the cluster with this `ID`")
	c.Flags().BoolVar(&f.IgnoreSignature, "ignore-signature", false,
		"in a directory, also accept backups that are not signed with the cluster secret and could be forged")
	c.Flags().Func("to", "in a directory, use the newest backup up to this `time`:\n"+core.TimeExamples,
		func(s string) (err error) {
			f.To, err = core.ParseTime(s, time.Now())
			return err
		})
	return f
}

// Open opens and verifies a backup, and tells the user what it may lack.
func (f *Flags) Open(c *cobra.Command, name string) (*backup.Source, error) {
	s, err := f.find(c, name)
	if err != nil {
		return nil, err
	}
	if !f.To.IsZero() {
		c.PrintErrf("the backup is from %s (revision %d); changes between then and %s are not in that backup\n",
			display.LocalTime(s.Backup.Time), s.End.Revision, display.LocalTime(f.To))
	}
	if s.NotAuthenticated != nil {
		c.PrintErrln("warning:", s.NotAuthenticated)
	}
	if s.NoChecksum {
		c.PrintErrf("warning: %s has no checksum, so damage may go unnoticed; "+
			"if it is a copy of etcd's member/snap/db, it may also lack the latest changes\n", s.Name)
	}
	return s, nil
}

// identities returns the private keys from --identity.
func (f *Flags) identities() ([]age.Identity, error) {
	if f.Identity == "" {
		return nil, nil
	}
	keys, err := textfile.Read(f.Identity)
	if err != nil {
		return nil, err
	}
	return age.ParseIdentities(bytes.NewReader(keys))
}

// find opens the backup in a file or a stream, or the backup that the flags select from a directory.
func (f *Flags) find(c *cobra.Command, name string) (*backup.Source, error) {
	identities, err := f.identities()
	if err != nil {
		return nil, fmt.Errorf("--identity: %w", err)
	}
	o := f.Opener
	o.Identities = identities
	o.Skipped = func(err error) { c.PrintErrln("skipped a backup:", err) }

	info, err := os.Stat(name)
	isLocal := name != "-" && !backup.InBucket(name)
	if err != nil && isLocal && !errors.Is(err, fs.ErrNotExist) { // reading it as a stream would skip the signature check
		return nil, err
	}
	exists := err == nil && name != "-"
	isDir := (exists && info.IsDir()) || backup.InBucket(name)
	if file := c.Flag("secret-file").Value.String(); file != "" && (isDir || backup.IsScheduled(name)) {
		o.Secrets, err = secret.Read(file)
		if err != nil {
			return nil, fmt.Errorf("could not check signatures: %w (restore reads the file twice, so it cannot be a pipe)", err)
		}
	}

	switch {
	case isDir:
		s, err := o.Newest(c.Context(), name)
		if err != nil {
			return s, err
		}
		fmt.Fprintln(c.ErrOrStderr(), "using", s.Name)
		if backup.IsExtra(s.Name) && f.To.IsZero() {
			c.PrintErrf("it has all changes up to %s, including any mistake; for an earlier backup, add --to\n",
				display.LocalTime(s.Backup.Time))
		}
		return s, nil
	case f.Cluster != "":
		return nil, fmt.Errorf("--cluster chooses among the backups in a directory, but %s is not a directory", name)
	case !f.To.IsZero():
		return nil, fmt.Errorf("--to chooses among the backups in a directory, but %s is not a directory on this machine", name)
	}

	file, err := core.OpenInput(c, name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	in := bufio.NewReader(file)
	isForeign, err := keyfiles.IsForeign(in)
	switch {
	case err != nil:
		return nil, err
	case isForeign && !backup.IsScheduled(name):
		return openForeign(c, o, name, in)
	case exists && info.Mode().IsRegular():
		return o.Named(c.Context(), name)
	}
	return o.Stream(c.Context(), name, func(w io.Writer) error {
		_, err := io.Copy(w, in)
		return err
	})
}
