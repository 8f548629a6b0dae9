package keyfiles

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/undo"
)

const gitDir = ".git"

// errLink is the error for a symbolic link. In a pull request, one could make the preview print the pipeline's
// credentials.
var errLink = errors.New("is a symbolic link, which could lead to any file on this machine; use the file or directory itself")

// CheckPath returns an error if a source is a symbolic link, or is reached through one below the working directory.
// Other links are part of the machine's setup, like /dev/stdin, or /tmp on macOS.
func CheckPath(name string) error {
	workDir, err := os.Getwd()
	if err != nil {
		return err
	}
	name = filepath.Clean(name)
	if inside, err := filepath.Rel(workDir, name); err == nil && filepath.IsLocal(inside) {
		name = inside
	}
	if strings.HasPrefix(name, "/dev/") {
		return nil
	}
	for ; name != "." && filepath.Base(name) != ".."; name = filepath.Dir(name) {
		info, err := os.Lstat(name)
		if err != nil {
			return err
		}
		if info.Mode()&fs.ModeSymlink != 0 {
			return fmt.Errorf("%q %w", name, errLink)
		}
		if filepath.IsAbs(name) {
			break
		}
	}
	return nil
}

// FromDirectory returns a key for each file below dir, except in .git. Its name is prefix and the file's path.
func FromDirectory(dir, prefix string) Source {
	return Source{HasFolders: true, each: func(visit visitor) (int64, error) {
		root, err := os.OpenRoot(dir)
		if err != nil {
			return 0, err
		}
		defer root.Close()
		r := directoryReader{prefix: prefix, visit: visit}
		if err := r.readFolder(root, ""); err != nil || r.files > 0 {
			return 0, err
		}
		return 0, errors.New("the directory has no files")
	}}
}

type directoryReader struct {
	prefix string
	visit  visitor
	value  bytes.Buffer
	files  int
}

// readFolder visits a directory, whose path is empty or ends in a slash. fs.WalkDir would reject names that are not
// UTF-8.
func (r *directoryReader) readFolder(dir *os.Root, folder string) error {
	entries, err := list(dir, -1)
	if err != nil {
		return pathError(folder, err)
	}
	if err := r.visit(&api.Entry{Key: r.prefix + folder}); err != nil {
		return err
	}
	for _, e := range entries {
		name := folder + e.Name()
		switch {
		case e.Name() == gitDir:
		case e.Type().IsRegular():
			err = r.readFile(dir, name)
		case e.IsDir():
			err = r.readSubfolder(dir, name)
		case e.Type()&fs.ModeSymlink != 0:
			err = fmt.Errorf("%q %w", name, errLink)
		default:
			err = fmt.Errorf("%q is not a regular file", name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *directoryReader) readSubfolder(parent *os.Root, name string) error {
	dir, err := parent.OpenRoot(path.Base(name))
	if err != nil {
		return pathError(name, err)
	}
	defer dir.Close()
	return r.readFolder(dir, name+"/")
}

func (r *directoryReader) readFile(dir *os.Root, name string) error {
	f, err := dir.Open(path.Base(name))
	if err != nil {
		return pathError(name, err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return pathError(name, err)
	}
	if info.Size() > kv.MaxValueSize {
		return fmt.Errorf("%q is too large for a value: it has %d bytes", name, info.Size())
	}

	r.value.Reset()
	r.value.Grow(int(info.Size()) + bytes.MinRead)
	if _, err := r.value.ReadFrom(f); err != nil {
		return pathError(name, err)
	}
	r.files++
	return r.visit(&api.Entry{Key: r.prefix + name, Value: r.value.Bytes()})
}

// list returns up to n entries of a directory, like os.File.ReadDir.
func list(dir *os.Root, n int) ([]fs.DirEntry, error) {
	f, err := dir.Open(".")
	if err != nil {
		return nil, err
	}
	defer f.Close()
	entries, err := f.ReadDir(n)
	if err == io.EOF {
		return nil, nil
	}
	return entries, err
}

// pathError returns err with a quoted name instead of its own, which could contain control characters.
func pathError(name string, err error) error {
	if e, is := errors.AsType[*fs.PathError](err); is {
		err = e.Err
	}
	return fmt.Errorf("%q: %w", name, err)
}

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
	entries, err := list(root, 1)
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
