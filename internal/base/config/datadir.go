package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// inEtcdLayout returns where a member keeps its files if nestsDataDir is set, given the value of --data-dir.
func inEtcdLayout(dir string) string { return filepath.Join(dir, "member", "pontoon") }

// LocateData returns the directory that contains a member's files, given the value of --data-dir. It is dir itself,
// unless the member was created with etcd's settings. If LocateData cannot determine the layout, it returns dir and an
// error.
func LocateData(dir string) (string, error) {
	isNested, err := hasMemberFiles(inEtcdLayout(dir), "starts") // created with the log
	if isNested {
		return inEtcdLayout(dir), nil
	}
	return dir, err
}

// hasMemberFiles is like hasFile, but also recognizes a member's directory from which the named file was deleted. It
// then requires two of the member's other files, because a single one could belong to another program.
func hasMemberFiles(dir, name string) (bool, error) {
	if found, err := hasFile(dir, name); found || err != nil {
		return found, err
	}
	count := 0
	for _, other := range []string{"wal", "snap", "synced"} {
		found, err := hasFile(dir, other)
		if err != nil {
			return false, err
		}
		if found {
			count++
		}
	}
	return count >= 2, nil
}

// hasFile reports whether a data directory contains the named file. It returns unexpected errors, because guessing
// could make a member start without its data. For the same reason, a link counts even if its target is missing or
// inaccessible.
func hasFile(dir, name string) (bool, error) {
	path := filepath.Join(dir, name)
	_, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		_, err = os.Lstat(path)
	}
	switch {
	case err == nil:
		return true, nil
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		return false, nil
	}
	return false, fmt.Errorf("could not read the data directory: %w; check --data-dir, its owner and its disk", err)
}

// locateData sets DataDir and EtcdDir, given the value of --data-dir.
func (c *Config) locateData(dir string) (err error) {
	c.DataDir, err = LocateData(dir)
	if isUnexplained(err) {
		return err
	}
	if !c.nestsDataDir && c.DataDir == dir {
		return nil
	}
	marker := "format"
	if c.DataDir != dir { // a stray format file contains no data, and must not stop a member that has data
		marker = "starts"
	}
	c.DataDir = inEtcdLayout(dir)
	c.EtcdDir = filepath.Dir(c.DataDir)

	hasOwnLayout, err := hasMemberFiles(dir, marker)
	if hasOwnLayout {
		if isEtcds, _ := hasFile(dir, "snap/db"); isEtcds { // the directory is refused in either case
			return usageError("%s contains etcd's wal and snap; if it is etcd's member directory, set --data-dir to its "+
				"parent; if wal and snap were copied from %s, move them out of the data directory", dir, c.EtcdDir)
		}
		return usageError("%s contains the files of a member that was started with Pontoon's flags; "+
			"to use them with etcd's settings, stop the member and move them to %s", dir, c.DataDir)
	}
	if isUnexplained(err) {
		return err
	}
	return nil
}

// defaultToOwnDataDir uses PONTOON_DATA_DIR if etcd's settings name no data directory. The container image sets that
// variable to its volume. A member that may already have etcd's default directory, NAME.etcd, must not start empty
// elsewhere, so it keeps that directory.
func (s etcdSettings) defaultToOwnDataDir(environ []string) error {
	var dir string
	for _, e := range environ {
		if value, found := strings.CutPrefix(e, Variable("data-dir")+"="); found {
			dir = value
		}
	}
	if dir == "" || s["data-dir"] != "" {
		return nil
	}

	etcdDir := s.value("name") + ".etcd"
	hasEtcdDir, err1 := hasFile(".", etcdDir)
	hasNestedEtcdDir, err2 := hasFile(dir, etcdDir)
	hasMember, err3 := hasFile(dir, "member")
	mayHaveEtcdDir := hasEtcdDir || err1 != nil // the working directory may be inaccessible
	switch err := errors.Join(err1, err2, err3); {
	case isUnexplained(err):
		return err
	case mayHaveEtcdDir && !hasMember:
		return nil
	case hasNestedEtcdDir:
		return errTwoDataDirs(filepath.Join(dir, etcdDir), dir)
	case hasEtcdDir:
		return errTwoDataDirs(etcdDir, dir)
	}
	s["data-dir"] = dir
	return nil
}

func errTwoDataDirs(etcdDir, ownDir string) error {
	return fmt.Errorf("the data may be in %s or in %s (PONTOON_DATA_DIR); "+
		"choose one with --data-dir or, if there is a configuration file, with data-dir in that file", etcdDir, ownDir)
}

// isUnexplained reports whether err is an error other than a permission error. Without permission, the member
// cannot open its directory either, and that error says who must own the files.
func isUnexplained(err error) bool { return err != nil && !errors.Is(err, fs.ErrPermission) }

// FlagDataDir returns the value of --data-dir.
func (c *Config) FlagDataDir() string {
	if c.EtcdDir != "" {
		return filepath.Dir(c.EtcdDir)
	}
	return c.DataDir
}
