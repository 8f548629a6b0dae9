package keyfiles

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"pontoon/api"
	"pontoon/internal/data/kv"
)

const (
	gitDir  = ".git"
	gitKeep = ".gitkeep" // by convention, it only makes Git keep an empty directory
)

// placeholder matches what a checkout has instead of a file's content, until Git LFS or git-crypt replaces it.
var placeholder = regexp.MustCompile(`^(version https://git-lfs\.github\.com/spec/v1\r?\n(ext-.*\n)*oid sha256:|\x00GITCRYPT\x00)`)

// errLink refuses a link inside the source. In a pull request, one could make the preview print the pipeline's credentials.
var errLink = errors.New("is a symbolic link, which could lead to any file on this machine\n" +
	"use the file itself, and in a checkout, git add it; for a ConfigMap or Secret volume, name its subdirectory ..data")

// Target describes the keys that a directory is compared with.
type Target struct {
	Prefix string
	Delete bool                        // the keys that have no file are deleted
	NoGit  bool                        // a checkout is read like any other directory
	List   func() ([]api.Entry, error) // returns the keys under Prefix; it is called only if files may be missing
}

// FromDirectory returns a key for each file below dir; in a checkout, for each file that Git would commit. Its name is
// the prefix and the file's path. The source fails at its end if keys of the target depend on a file that it lacks.
func FromDirectory(ctx context.Context, dir string, target Target) Source {
	return Source{HasFolders: true, each: func(visit visitor, note noter) (int64, error) {
		realDir, err := resolve(ctx, dir, target.NoGit)
		if err != nil {
			return 0, err
		}
		r := directoryReader{Target: target, ctx: ctx, dir: realDir, visit: visit, note: note}
		r.visited = map[string]bool{}
		r.folded = map[string]os.FileInfo{}
		r.gaps = map[string]string{}
		err = r.readFolder("")
		if err == nil && r.Delete {
			err = r.findEmpty("")
		}
		if err != nil {
			return 0, err
		}
		return 0, r.checkComplete()
	}}
}

// directoryReader reads a source. Its names are relative to the source, and those of folders end in a slash.
type directoryReader struct {
	Target
	ctx   context.Context
	dir   string // the real path of the source
	visit visitor
	note  noter

	files   int                    // other than .gitkeep
	visited map[string]bool        // files and folders
	folded  map[string]os.FileInfo // the files, by their names in lower case
	gaps    map[string]string      // the files and folders that must have no keys, each with the reason
}

// entry is a file or a directory to be read.
type entry struct {
	name  string    // relative to the folder that was listed
	git   *checkout // that has listed it, if any
	state string    // if Git tracks it: the tag, mode, object ID and stage from git ls-files
}

func (r *directoryReader) readFolder(folder string) error {
	entries, err := r.list(folder)
	for i := 0; i < len(entries) && err == nil; i++ {
		err = r.readEntry(folder+entries[i].name, &entries[i])
	}
	return err
}

// list returns the entries of a plain directory, or what Git would commit at any depth. In a checkout, no name comes from
// the disk, so none has to be matched with Git's spelling.
func (r *directoryReader) list(folder string) (entries []entry, err error) {
	c := &checkout{ctx: r.ctx, dir: filepath.Join(r.dir, folder)}
	isCheckout := isTop(c.dir) || (folder == "" && findTop(c.dir) != "")
	if isCheckout && !r.NoGit && !c.isIgnored() {
		entries, ignored := c.list()
		for _, name := range ignored {
			r.note(ignoredByGit, r.Prefix+folder+name)
			r.gaps[folder+name] = "is ignored by Git\nto deploy ignored files, add them with git add --force, or generate all " +
				"files in a directory that is itself ignored; if the key was published by mistake, delete it with pontoon del"
		}
		return entries, c.err
	}

	all, err := r.readDir(folder)
	if err != nil {
		return nil, err
	}
	for _, e := range all {
		entries = append(entries, entry{name: e.Name()})
	}
	return entries, r.visitPath(folder, nil)
}

// readDir returns what a folder has on the disk, other than .git. fs.WalkDir would reject names that are not UTF-8.
func (r *directoryReader) readDir(folder string) ([]os.DirEntry, error) {
	all, err := os.ReadDir(filepath.Join(r.dir, folder))
	if err != nil {
		return nil, pathError(folder, err)
	}
	return slices.DeleteFunc(all, func(e os.DirEntry) bool { return e.Name() == gitDir }), nil
}

// findEmpty makes each empty folder a gap. Git lists none, but a failed clone, mount or build leaves one, and so does a
// submodule in an archive.
func (r *directoryReader) findEmpty(folder string) error {
	all, err := r.readDir(folder)
	if len(all) == 0 {
		r.gaps[folder] = "is empty\nif it is a submodule, check it out; to delete its keys, remove the directory"
	}
	for _, e := range all {
		if name := folder + e.Name() + "/"; err == nil && e.IsDir() && r.gaps[name] == "" {
			err = r.findEmpty(name)
		}
	}
	return err
}

// readEntry visits a regular file or a directory, and refuses everything else.
func (r *directoryReader) readEntry(name string, e *entry) error {
	location := filepath.Join(r.dir, name)
	info, err := os.Lstat(location)
	isDir := err == nil && info.IsDir()
	switch {
	case isDir && e.git != nil && e.state == "" && wasSubmodule(location):
		return fmt.Errorf("%q is left over from a submodule that Git no longer has; remove it, or run git submodule add", location)
	case isDir && (e.git == nil || isTop(location)): // Git does not look into other repositories
		return r.readFolder(name + "/")
	case strings.HasPrefix(e.state, "H 160000"):
		return fmt.Errorf("the submodule %q is not checked out; run git submodule update --init --recursive", location)
	case e.state != "" && (isDir || errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)):
		return nil // Git would commit the file's deletion
	case err != nil:
		return pathError(name, err)
	case info.Mode()&os.ModeSymlink != 0, strings.HasPrefix(e.state, "H 120000"): // as with core.symlinks=false
		return fmt.Errorf("%q %w", name, errLink)
	case !info.Mode().IsRegular():
		return fmt.Errorf("%q is not a regular file; remove it from the source", name)
	case info.Size() > kv.MaxValueSize:
		return fmt.Errorf("%q is too large for a value: it has %d bytes", name, info.Size())
	case e.git != nil && os.SameFile(info, r.folded[strings.ToLower(name)]):
		return fmt.Errorf("%q is also in Git in another letter case, but this system has one file for both; rename one", name)
	}
	r.folded[strings.ToLower(name)] = info

	value, err := os.ReadFile(location)
	if err != nil {
		return pathError(name, err)
	}
	if placeholder.Match(value) {
		return fmt.Errorf("%q is a Git LFS pointer, or is encrypted by git-crypt; run git lfs pull or git-crypt unlock", name)
	}
	if e.git != nil {
		value, err = e.value(value, func() { r.note(convertedByGit, r.Prefix+name) })
		if err != nil {
			return pathError(name, err)
		}
	}
	if info.Name() != gitKeep {
		r.files++
	}
	return r.visitPath(name, value)
}

// visitPath visits a file or a folder, after the folders around it that have not been visited.
func (r *directoryReader) visitPath(name string, value []byte) error {
	r.visited[name] = true
	if parent, _ := filepath.Split(strings.TrimSuffix(name, "/")); !r.visited[parent] {
		if _, err := os.Readlink(filepath.Join(r.dir, parent)); err == nil { // Git still lists the files that it has replaced
			return fmt.Errorf("%q %w", parent, errLink)
		}
		if err := r.visitPath(parent, nil); err != nil {
			return err
		}
	}
	return r.visit(&api.Entry{Key: r.Prefix + name, Value: value})
}

// checkComplete returns an error if the source has no files, or if a key in a gap would be lost or become outdated.
func (r *directoryReader) checkComplete() error {
	switch {
	case r.files == 0:
		return errors.New("the directory has no files, or only some that Git ignores; to deploy those, run git add --force")
	case len(r.gaps) == 0:
		return nil
	}

	stored, err := r.List()
	if err != nil {
		return err
	}
	for _, e := range stored {
		name := e.Key[len(r.Prefix):]
		for end := 1; end <= len(name) && e.Lease == 0; end++ { // a deploy neither creates nor deletes a key with a lease
			isFolder := name[end-1] == '/'
			if reason := r.gaps[name[:end]]; reason != "" && isFolder == (end < len(name)) {
				return fmt.Errorf("the key %q exists, but %q %s", e.Key, name[:end], reason)
			}
		}
	}
	return nil
}

// pathError returns err with a quoted name instead of its own, which could contain control characters.
func pathError(name string, err error) error {
	if e, is := errors.AsType[*os.PathError](err); is {
		err = e.Err
	}
	return fmt.Errorf("%q: %w", name, err)
}
