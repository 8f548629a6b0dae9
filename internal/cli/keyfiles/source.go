// Package keyfiles reads and writes the files of pontoon apply, diff and export, and converts the output of other stores
// for pontoon restore. It keeps only one value in memory at a time.
//
//	source.go           exports of Pontoon, and how the format of a file is recognized
//	foreign.go          the output of Consul and etcdctl
//	sort.go             the order that a restore needs
//	directory.go        directories with one file for each key
//	git.go              what Git would commit, and which links a commit could have made
//	gitcommand.go       how Git is run, so that a checkout cannot start a program
//	gitcontent.go       the value of a file in a checkout: filters and line endings
//	linebreak.go        the final line break that an editor adds to a one-line value
//	directorywriter.go  exports into a directory
//	notes.go            what a source has left out
//	controls.go         JSON that is safe to print
package keyfiles

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/textfile"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/undo"
)

// Source is a set of keys without leases. It can be read only once.
type Source struct {
	// HasFolders is set if the empty keys that end in a slash are not data; see client.ApplyOptions.SkipFolders.
	HasFolders bool
	// Notes, unless it is nil, receives the losses among the selected keys.
	Notes *Notes

	// each calls visit for each key until visit fails. It returns the revision of the keys, or zero if it is unknown.
	each func(visit visitor, note noter) (revision int64, err error)
}

// visitor receives an entry that is valid only during the call.
type visitor func(*api.Entry) error

// ErrNoKeys means that a source has no key under the prefix.
var ErrNoKeys = errors.New("found no key without a lease")

// maxEntryBytes limits the text of one key in a file. It is enough for kv.MaxValueSize in base64.
const maxEntryBytes = 56 << 20

var errEntryTooLarge = errors.New("an entry is far larger than a value can be")

var (
	consulStart = regexp.MustCompile(`^\s*\[`)
	etcdStart   = regexp.MustCompile(`^\s*\{\s*"(header|kvs|more|count)"`)
	exportStart = regexp.MustCompile(`^\s*\{`)

	errUnknownFormat = errors.New("the file is not an export of Pontoon, nor the output of consul kv export or " +
		"etcdctl get -w json\nfor files that are values, name their directory; " +
		"decompress a compressed backup first; for an encrypted one, add --identity")
)

// IsForeign reports whether a file is meant to be the output of Consul or etcd. It consumes nothing.
func IsForeign(file *bufio.Reader) (bool, error) {
	start, err := textfile.Peek(file)
	return consulStart.MatchString(start) || etcdStart.MatchString(start), err
}

// FromFile returns the keys in a file of any supported format.
func FromFile(file io.Reader) (Source, error) {
	saved := bufio.NewReader(file)
	start, err := textfile.Peek(saved)
	switch {
	case err != nil:
		return Source{}, err
	case strings.TrimSpace(start) == "":
		return Source{}, errors.New("the file is empty")
	case consulStart.MatchString(start):
		return fromConsul(textfile.NewReader(saved)), nil
	case etcdStart.MatchString(start):
		return fromEtcd(textfile.NewReader(saved)), nil
	case exportStart.MatchString(start):
		return FromExport(saved), nil
	}
	return Source{}, errUnknownFormat
}

// FromExport returns the keys in an export or a backup of Pontoon.
func FromExport(export io.Reader) Source {
	buffered := 0
	limitLine := func(n int) error {
		buffered += n
		if buffered > maxEntryBytes {
			return errEntryTooLarge
		}
		return nil
	}
	return Source{each: func(visit visitor, note noter) (int64, error) {
		lines := backupfile.NewReader(export, backupfile.Options{Limits: backupfile.StoredLimits, Backup: true, Reserve: limitLine})
		err := lines.Each(func(l backupfile.Line) error {
			switch {
			case l.Delete:
				return fmt.Errorf("line %d deletes a key, so the file is not an export", lines.LineNumber())
			case l.Key == "":
				return nil
			case l.Leased():
				note(leased, l.Key)
				return nil
			}
			return visit(&api.Entry{Key: l.Key, Value: l.Value, ModRevision: l.ModRevision, Protected: l.Protected})
		})
		if errors.Is(err, backupfile.ErrNotExport) {
			err = errUnknownFormat
		}
		return lines.Totals().Revision, err
	}}
}

// Renamed returns the keys under one prefix, with another prefix in its place.
func (s Source) Renamed(from, to string) Source {
	renamed := s
	renamed.each = func(visit visitor, _ noter) (int64, error) { // s.Notes gets the original names
		return s.under(from, func(e *api.Entry) error {
			e.Key = to + e.Key[len(from):]
			return visit(e)
		})
	}
	return renamed
}

// under is like each, but selects the keys under a prefix. It fails with ErrNoKeys if there are none.
func (s Source) under(prefix string, visit visitor) (revision int64, err error) {
	found := false
	other := "" // an example of a key that is not selected
	note := func(l loss, key string) {
		if strings.HasPrefix(key, prefix) {
			s.Notes.add(l, key)
		}
	}
	revision, err = s.each(func(e *api.Entry) error {
		if !strings.HasPrefix(e.Key, prefix) {
			other = e.Key
			return nil
		}
		isFolder := s.HasFolders && undo.IsFolder(e.Key, e.Value)
		found = found || !isFolder
		return visit(e)
	}, note)
	switch {
	case err != nil || found:
		return revision, err
	case prefix == "":
		return 0, ErrNoKeys
	case other == "":
		return 0, fmt.Errorf("%w under %s", ErrNoKeys, errs.Quote(prefix))
	}
	hint := "to take the keys from another prefix, name it with --from-prefix"
	if !strings.Contains(other, "/") {
		hint = "to load keys that are in no folder, use pontoon restore"
	}
	return 0, fmt.Errorf("%w under %s, only keys such as %s\n%s", ErrNoKeys, errs.Quote(prefix), errs.Quote(other), hint)
}

// WriteExport writes the keys under a prefix to w. After an error, the export lacks its last line, so it cannot be
// mistaken for a complete one.
func (s Source) WriteExport(w io.Writer, prefix string) error {
	out := bufio.NewWriterSize(w, backupfile.BufferSize)
	spill := func(b []byte) []byte {
		complete := bytes.TrimSuffix(b, []byte{controlStart}) // the rest of that character follows
		_, _ = out.Write(EscapeControls(complete))            // out keeps the error
		return append(b[:0], b[len(complete):]...)
	}

	var line []byte
	var items int64
	revision, err := s.under(prefix, func(e *api.Entry) error {
		if e.Value == nil {
			e.Value = []byte{} // nil would omit the field
		}
		items++
		line = append(e.StreamJSON(line[:0], spill), '\n')
		_, err := out.Write(EscapeControls(line))
		return err
	})
	if err != nil {
		return err
	}
	spill(backupfile.AppendTrailer(nil, api.Trailer{End: true, Items: items, Revision: revision}))
	return out.Flush()
}
