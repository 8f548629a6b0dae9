package keyfiles

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pontoon/api"
	"pontoon/internal/base/shell"
	"pontoon/internal/data/kv"
)

const (
	gitDir     = ".git"
	gitKeep    = ".gitkeep" // by convention, it only makes Git keep an empty directory
	volumeData = "..data"   // in a volume of Kubernetes, the link to the current files

	separator = string(filepath.Separator)
)

var lfsPointer = regexp.MustCompile(`^version https://git-lfs\.github\.com/spec/v1\r?\n(ext-.*\n)*oid sha256:`)

// Target describes the keys that a directory is compared with.
type Target struct {
	Prefix string
	Delete bool                        // the keys that have no file are deleted
	List   func() ([]api.Entry, error) // returns the keys under Prefix; it is called only if files may be missing
}

// FromDirectory returns a key for each file below dir, except for .git and the files that Git ignores. Its name is the
// prefix and the file's path. The source fails at its end if keys of the target depend on a file that it lacks.
func FromDirectory(ctx context.Context, dir string, target Target) Source {
	return Source{HasFolders: true, each: func(visit visitor, note noter) (int64, error) {
		if err := checkLinks(ctx, dir); err != nil {
			return 0, err
		}
		root, err := os.OpenRoot(dir)
		if err != nil {
			return 0, err
		}
		defer root.Close()

		r := directoryReader{ctx: ctx, dir: dir, Target: target, visit: visit, note: note}
		r.ignored = map[string]bool{}
		r.absent = map[string]bool{}
		r.empty = map[string]bool{}
		if err := r.readFolder(root, "", false); err != nil {
			return 0, err
		}
		return 0, r.checkComplete()
	}}
}

// directoryReader reads a source. Its names are relative to the source, and those of folders end in a slash.
type directoryReader struct {
	Target
	ctx   context.Context
	dir   string
	visit visitor
	note  noter

	value   bytes.Buffer
	files   int             // other than .gitkeep
	ignored map[string]bool // files, and repositories that are ignored as a whole
	absent  map[string]bool // the results of sparseFiles that have not been found
	empty   map[string]bool // folders; only with Delete
}

// readFolder visits a directory. fs.WalkDir would reject names that are not UTF-8.
func (r *directoryReader) readFolder(dir *os.Root, folder string, inWorkTree bool) error {
	all, err := list(dir, -1)
	if err != nil {
		return pathError(folder, err)
	}
	entries := slices.DeleteFunc(all, func(e fs.DirEntry) bool { return e.Name() == gitDir })
	if len(entries) == 0 && r.Delete {
		r.empty[folder] = true
	}

	// Git does not look into submodules and nested repositories, so each is asked separately.
	if isTop := len(entries) < len(all); isTop || folder == "" {
		inWorkTree, err = r.askGit(folder, isTop)
		if err != nil {
			return err
		}
	}

	if err := r.visit(&api.Entry{Key: r.Prefix + folder}); err != nil {
		return err
	}
	for _, e := range entries {
		name := folder + e.Name()
		delete(r.absent, name)
		switch {
		case r.ignored[name], e.IsDir() && r.ignored[name+"/"]:
			r.note(ignoredByGit, r.Prefix+name)
		case e.Type().IsRegular():
			err = r.readFile(dir, name)
		case e.IsDir():
			err = r.readSubfolder(dir, name, inWorkTree)
		case e.Type()&fs.ModeSymlink != 0:
			err = r.linkError(name)
		case inWorkTree: // Git neither commits nor lists pipes and sockets
			r.ignored[name] = true
			r.note(ignoredByGit, r.Prefix+name)
		default:
			err = fmt.Errorf("%q is not a regular file", name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// askGit records the files below a folder that Git ignores, and those that may not be checked out.
func (r *directoryReader) askGit(folder string, isTop bool) (inWorkTree bool, err error) {
	dir := r.dir + separator + folder // filepath.Join would resolve .. before the links in r.dir
	ignored, inWorkTree, err := ignoredFiles(r.ctx, dir, isTop)
	if err != nil || !inWorkTree {
		return false, err
	}
	for _, name := range ignored {
		r.ignored[folder+name] = true
	}
	sparse, err := sparseFiles(r.ctx, dir)
	for _, name := range sparse {
		r.absent[folder+name] = true
	}
	return true, err
}

// linkError refuses a link inside the source. In a pull request, one could make the preview print the pipeline's
// credentials.
func (r *directoryReader) linkError(name string) error {
	hint := "use the file or directory itself"
	data := strings.TrimSuffix(r.dir, separator) + separator + volumeData
	if _, err := os.Stat(data); err == nil {
		hint = "for a ConfigMap or Secret volume, use " + shell.Quote(data)
	}
	return fmt.Errorf("%q is a symbolic link, which could lead to any file on this machine; %s", name, hint)
}

// checkComplete returns an error if the source has no files, or if a key would be lost or become outdated because its
// file is ignored or has not been checked out.
func (r *directoryReader) checkComplete() error {
	const keepIgnored = "to deploy ignored files, add them with git add --force, or generate all files in a directory " +
		"that is itself ignored"
	for _, name := range slices.Sorted(maps.Keys(r.absent)) {
		r.note(notCheckedOut, r.Prefix+name)
	}
	switch {
	case r.files == 0 && len(r.ignored) > 0:
		return errors.New("the directory has no files, except for some that Git ignores\n" + keepIgnored)
	case r.files == 0:
		return errors.New("the directory has no files")
	case len(r.ignored)+len(r.absent)+len(r.empty) == 0:
		return nil
	}

	stored, err := r.List()
	if err != nil {
		return err
	}
	for _, e := range stored {
		if e.Lease != 0 { // a deploy neither creates nor deletes these
			continue
		}
		name := e.Key[len(r.Prefix):]
		if r.ignored[name] || folderAmong(r.ignored, name) != "" {
			return fmt.Errorf("the file %q is ignored by Git, but the key %q exists\n%s; if the key was published by mistake, "+
				"delete it with pontoon del", name, e.Key, keepIgnored)
		}
		if r.Delete && r.isAbsent(name) {
			return fmt.Errorf("the file %q is not checked out, so --delete would remove the key %q\n"+
				"add it to the sparse checkout with git sparse-checkout add, or omit --delete", name, e.Key)
		}
		if folder := folderAmong(r.empty, name); folder != "" {
			return fmt.Errorf("the directory %q is empty, so --delete would remove keys such as %q\n"+
				"if it is a submodule, run git submodule update --init --recursive; to delete its keys, remove the directory",
				folder, e.Key)
		}
	}
	return nil
}

// isAbsent reports whether a sparse checkout lacks a file, or a submodule that would contain it.
func (r *directoryReader) isAbsent(name string) bool {
	for end, c := range name {
		if c == '/' && r.absent[name[:end]] {
			return true
		}
	}
	return r.absent[name]
}

// folderAmong returns the folder of a set that contains name at any depth, or "".
func folderAmong(folders map[string]bool, name string) string {
	for end := range len(name) {
		if end > 0 && name[end-1] == '/' && folders[name[:end]] {
			return name[:end]
		}
	}
	return ""
}

func (r *directoryReader) readSubfolder(parent *os.Root, name string, inWorkTree bool) error {
	dir, err := parent.OpenRoot(path.Base(name))
	if err != nil {
		return pathError(name, err)
	}
	defer dir.Close()
	return r.readFolder(dir, name+"/", inWorkTree)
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
	if lfsPointer.Match(r.value.Bytes()) {
		return fmt.Errorf("%q is a Git LFS pointer instead of the file's content; run git lfs pull", name)
	}
	if path.Base(name) != gitKeep {
		r.files++
	}
	return r.visit(&api.Entry{Key: r.Prefix + name, Value: r.value.Bytes()})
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
