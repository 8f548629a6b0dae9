//go:build unix

package identity

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/internal/base/config"
)

// A running member reports only permissions that its next start would refuse.
func TestCheckNextStart(t *testing.T) {
	for _, row := range []struct {
		name         string
		dir, newFile fs.FileMode
		want         string
	}{
		{"a private directory", 0o700, 0o600, "<nil>"},
		{"a directory that is writable by all", 0o777, 0o600, "every user of this machine"},
		{"a file system on which everything is writable by all", 0o777, 0o777, "<nil>"},
	} {
		c := &config.Config{DataDir: t.TempDir()}
		file := filepath.Join(c.DataDir, "file")
		write(t, file)
		must(t, os.Chmod(file, row.newFile))
		created, err := os.Stat(file)
		must(t, err)
		must(t, os.Chmod(c.DataDir, row.dir))
		err = CheckNextStart(c, created, nil, &Identity{Config: Config{Dir: c.DataDir}})
		if !strings.HasPrefix(fmt.Sprint(err), row.want) {
			t.Errorf("%s: CheckNextStart returned %v, want %s", row.name, err, row.want)
		}
	}
}
