package config

import (
	"os"
	"path/filepath"
)

// inEtcdLayout returns where a member keeps its files if nestsDataDir is set, given the value of --data-dir.
func inEtcdLayout(dir string) string { return filepath.Join(dir, "member", "pontoon") }

// LocateData returns the directory that contains a member's files, given the value of --data-dir. It is dir itself,
// unless the member was created with etcd's settings.
func LocateData(dir string) string {
	if _, err := os.Stat(filepath.Join(inEtcdLayout(dir), "starts")); err == nil { // created with the log
		return inEtcdLayout(dir)
	}
	return dir
}

// locateData sets DataDir and EtcdDir, given the value of --data-dir.
func (c *Config) locateData(dir string) error {
	c.DataDir = LocateData(dir)
	if !c.nestsDataDir && c.DataDir == dir {
		return nil
	}
	c.DataDir = inEtcdLayout(dir)
	c.EtcdDir = filepath.Dir(c.DataDir)

	if _, err := os.Stat(filepath.Join(dir, "format")); err == nil {
		return usageError("%s contains the files of a member that was started with Pontoon's flags; "+
			"to use them with etcd's settings, stop the member and move them to %s", dir, c.DataDir)
	}
	return nil
}

// FlagDataDir returns the value of --data-dir.
func (c *Config) FlagDataDir() string {
	if c.EtcdDir != "" {
		return filepath.Dir(c.EtcdDir)
	}
	return c.DataDir
}
