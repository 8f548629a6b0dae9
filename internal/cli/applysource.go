package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/backupsource"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/cli/keyfiles"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend/backup"
)

// This file contains what apply and diff share: their flags, and how they send a source to a member.

// onlyFolder returns the --prefix of apply, diff or export, given all values of that flag, or a usage error.
func onlyFolder(prefixes []string) (string, error) {
	switch {
	case len(prefixes) != 1 || prefixes[0] == "":
		return "", core.Exit(2, "exactly one --prefix is required, such as --prefix prod/")
	case !strings.HasSuffix(prefixes[0], "/"):
		return "", core.Exit(2, fmt.Sprintf("--prefix must end in a slash, because prod would include production; "+
			"did you mean %q?", prefixes[0]+"/"))
	}
	return prefixes[0], nil
}

// matchFlags are the flags of the commands that compare a source with the keys.
type matchFlags struct {
	prefixes []string
	from     string
	noGit    bool
	trim     bool
	options  client.ApplyOptions
	backup   backupsource.Flags
}

// trimFlag has a third state: if it is absent, the user has not chosen yet.
const trimFlag = "trim-line-break"

func addMatchFlags(c *cobra.Command) *matchFlags {
	f := &matchFlags{}
	c.Flags().StringArrayVar(&f.prefixes, "prefix", nil, "the keys that start with `P`, which must end in a slash")
	c.Flags().StringVar(&f.from, "from-prefix", "", "in a file, take the keys that start with `OLD`, and replace OLD with P")
	c.Flags().BoolVar(&f.options.Delete, "delete", false, "also delete the keys that the source lacks, unless they have a lease")
	c.Flags().BoolVar(&f.noGit, "no-git", false, "read all files of a Git checkout as they are, including ignored ones")
	c.Flags().BoolVar(&f.trim, trimFlag, false, "leave out the final line break of one-line values; to keep it, add =false")
	c.Flags().StringVar(&f.backup.Identity, "identity", "",
		"decrypt a backup with the private key in `FILE`, from age-keygen")
	c.Flags().BoolVar(&f.options.AllowAnonymous, "allow-anonymous", false,
		"accept an export from a cluster that required authentication, even if this one does not")
	return f
}

const sourceHelp = `SOURCE is a directory, a file or a pipe; - is standard input. In a directory, each file is the value of the
key that consists of P and the file's path. In a Git checkout, these are the files that Git would commit, unless
SOURCE itself is ignored. Symbolic links inside SOURCE are refused. A file is an export or a backup of Pontoon, or
the output of consul kv export, Consul's ?recurse or etcdctl get -w json. In a file, P or --from-prefix selects the
keys, and locks and keys with a lease are left out.

Editors end a file with a line break, which many programs cannot parse in a URL or a number. If a file in a directory
would add one to an existing one-line value, the command stops until you choose with --trim-line-break.`

// match is a source that is compared with the keys under a prefix.
type match struct {
	call    *core.Call
	prefix  string
	options client.ApplyOptions
	source  keyfiles.Source

	canRestore bool // pontoon restore would read the same keys from the source

	lineBreaks keyfiles.LineBreakCheck
}

// withMatch opens the source in the command's argument, and calls run.
func withMatch(c *core.Call, f *matchFlags, run func(*match) error) error {
	prefix, err := onlyFolder(f.prefixes)
	if err != nil {
		return err
	}
	renames := c.Flag("from-prefix").Changed
	if renames && !strings.HasSuffix(f.from, "/") {
		return core.Exit(2, "--from-prefix must end in a slash, as in --from-prefix staging/")
	}

	m := &match{call: c, prefix: prefix, options: f.options}
	file, err := m.open(c.Arguments[0], &f.backup, f.noGit)
	switch {
	case err != nil:
		return err
	case file == nil && renames:
		return core.Exit(2, "--from-prefix selects keys in a file; for a part of a directory, name that subdirectory")
	case file != nil:
		defer file.Close()
		m.source, err = keyfiles.FromFile(file)
		if err != nil {
			return m.sourceError(err)
		}
		m.canRestore = !renames
	}
	m.source.Notes = &keyfiles.Notes{}
	if renames {
		m.source = m.source.Renamed(f.from, prefix)
	}
	// Editors do not write the values of an export. A guard allows only changes that diff has already checked.
	mayHaveSlips := file == nil && m.options.Guard == ""
	if f.trim {
		m.source = m.source.WithoutFinalLineBreaks()
	} else if mayHaveSlips && !c.Flag(trimFlag).Changed {
		m.source = m.lineBreaks.Checked(m.source, m.eachStored)
	}
	m.options.SkipFolders = m.source.HasFolders
	return run(m)
}

// open returns the content of a file. For a directory, it sets m.source instead.
func (m *match) open(name string, from *backupsource.Flags, noGit bool) (io.ReadCloser, error) {
	switch {
	case name == "": // as in a script with an unset variable; it must not mean the working directory
		return nil, core.Exit(2, "SOURCE must not be empty")
	case backupsource.IsSavedPlan(name):
		return nil, core.Exit(2, "this file has only the keys of one undo; finish the undo with pontoon restore")
	case name != "-" && !backup.InBucket(name):
		if info, err := os.Stat(name); err == nil && info.IsDir() {
			target := keyfiles.Target{Prefix: m.prefix, Delete: m.options.Delete, NoGit: noGit, List: m.storedKeys}
			m.source = keyfiles.FromDirectory(m.call.Context(), name, target)
			return nil, nil
		}
	}
	if from.Identity == "" && !backup.InBucket(name) && !backup.IsScheduled(name) {
		return core.OpenInput(m.call.Command, name)
	}

	s, err := from.Open(m.call.Command, name)
	if err != nil {
		return nil, err
	}
	content, err := s.Reader()
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return struct {
		io.Reader
		io.Closer
	}{content, s}, nil
}

func (m *match) storedKeys() ([]api.Entry, error) {
	list, err := m.call.List(m.call.Context(), client.Range{Prefix: m.prefix}, &client.ListOptions{KeysOnly: true})
	return list.Items, err
}

const storedPageKeys = 5000

// eachStored visits the keys under the prefix with their values. It keeps one page in memory.
func (m *match) eachStored(visit func(*api.Entry)) error {
	o := client.ListOptions{Limit: storedPageKeys}
	for {
		page, err := m.call.List(m.call.Context(), client.Range{Prefix: m.prefix}, &o)
		if err != nil {
			return err
		}
		for i := range page.Items {
			visit(&page.Items[i])
		}
		if page.Next == "" {
			return nil
		}
		o.After = page.Next
	}
}

func (m *match) sourceError(err error) error {
	return fmt.Errorf("%s: %w", display.OneLine(m.call.Arguments[0]), err)
}

// send converts the source to an export while a member reads it, and writes the export to sent too.
func (m *match) send(o client.ApplyOptions, sent io.Writer) (api.Applied, error) {
	r, w := io.Pipe()
	defer r.Close()
	converted := make(chan error, 1)
	go func() {
		err := m.source.WriteExport(io.MultiWriter(sent, w), m.prefix)
		converted <- err
		w.CloseWithError(err)
	}()

	done, err := m.call.Apply(m.call.Context(), m.prefix, r, &o)
	select {
	case sourceErr := <-converted:
		if sourceErr != nil { // the export lacks its last line, so it has certainly not been applied
			return done, m.sourceError(sourceErr)
		}
		backupsource.PrintNotes(m.call.Command, m.source.Notes)
	default: // the member has not needed the rest
	}
	if e, is := errors.AsType[*client.Error](err); is && e.Reason == api.ReasonTooManyWrites && !m.canRestore {
		e.Hint = undo.SubfoldersHint // a member cannot know what kind of source it has received
	}
	return done, err
}
