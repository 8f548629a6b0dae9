package keyfiles

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"pontoon/api"
	"pontoon/internal/data/undo"
)

// WriteDirectory writes the keys under a prefix as private files into dir, which must be new or empty. After an error,
// or if ctx ends first, it removes what it has created.
func (s Source) WriteDirectory(ctx context.Context, dir, prefix string) (end api.Trailer, err error) {
	err = os.Mkdir(dir, 0o700)
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return end, err
	}
	isNew := err == nil
	end, err = s.fill(ctx, dir, prefix)
	if err != nil && isNew {
		err = errors.Join(err, os.Remove(dir))
	}
	return end, err
}

func (s Source) fill(ctx context.Context, dir, prefix string) (end api.Trailer, err error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return end, err
	}
	defer root.Close()
	entries, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return end, err
	}
	if len(entries) > 0 {
		return end, fmt.Errorf("%s is not empty; export into a new or empty directory", dir)
	}

	w := directoryWriter{root: root, folders: map[string]bool{}}
	end.Revision, err = s.under(prefix, func(e *api.Entry) error {
		if err := w.write(strings.TrimPrefix(e.Key, prefix), e); err != nil {
			return fmt.Errorf("the key %q cannot be a file: %w\nto export it anyway, omit the directory", e.Key, err)
		}
		end.Items++
		return context.Cause(ctx)
	})
	if err != nil {
		for _, name := range w.topLevel {
			err = errors.Join(err, root.RemoveAll(name))
		}
	}
	end.End = err == nil
	return end, err
}

// directoryWriter creates each file and each directory exclusively. So the file system itself reports two keys whose
// names it takes for equal.
type directoryWriter struct {
	root     *os.Root
	folders  map[string]bool // created so far
	topLevel []string        // the files and directories that were created directly in root
}

// write creates the file for an entry, and its directories. name is the key without the prefix.
func (w *directoryWriter) write(name string, e *api.Entry) error {
	for end, c := range []byte(name) {
		if c == '/' && !w.folders[name[:end]] {
			if err := w.create(name[:end], func(name string) error { return w.root.Mkdir(name, 0o700) }); err != nil {
				return err
			}
			w.folders[name[:end]] = true
		}
	}
	if undo.IsFolder(e.Key, e.Value) {
		return nil
	}

	var f *os.File
	err := w.create(name, func(name string) (err error) {
		f, err = w.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		return err
	})
	if err != nil {
		return err
	}
	_, err = f.Write(e.Value)
	if err := errors.Join(err, f.Close()); err != nil {
		return pathError(name, err)
	}
	return nil
}

// create checks the last part of a name, and calls do to create it.
func (w *directoryWriter) create(name string, do func(name string) error) error {
	part := name[strings.LastIndexByte(name, '/')+1:]
	isPlain := part != "." && filepath.IsLocal(part) && filepath.Base(part) == part
	if !isPlain || strings.EqualFold(part, gitDir) {
		return fmt.Errorf("%q is not allowed as the name of a file or a directory", part)
	}

	err := do(name)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("another key already uses the name %q, or one that the file system takes for equal", name)
	}
	if err != nil {
		return pathError(name, err)
	}
	if part == name {
		w.topLevel = append(w.topLevel, name)
	}
	return nil
}
