package identity

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"pontoon/internal/base/config"
	"pontoon/internal/base/host"
	"pontoon/internal/base/shell"
)

// OwnerError means that the data directory, or a file in it, belongs to a user other than this process's.
type OwnerError struct {
	Dir   string // the data directory, if all files in it should get the new owner; otherwise empty
	Path  string
	Owner int // a user ID
}

func (e *OwnerError) Error() string {
	target := shell.Quote(e.Path)
	if e.Dir != "" {
		target = quoteTree(e.Dir)
	}
	return fmt.Sprintf("%s belongs to user %d, who could change the data; start this member as that user, "+
		"or run chown -R %d %s", e.Path, e.Owner, os.Geteuid(), target)
}

// quoteTree quotes dir for use in a recursive shell command. The path is absolute, because the operator's working
// directory may differ. It ends with a slash, so that the command follows dir if dir is a symbolic link.
func quoteTree(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		dir = abs
	}
	return shell.Quote(dir + "/")
}

// OwnerWarning returns a warning if err, a result of CheckDataDir or InspectDataDir, does not prevent the member from
// starting. Otherwise it returns an empty string.
func OwnerWarning(b config.Behavior, err error) string {
	other, ok := errors.AsType[*OwnerError](err)
	if !ok || !b.RootAcceptsOwner || os.Geteuid() != 0 {
		return ""
	}
	return fmt.Sprintf("%s belongs to user %d, but the member runs as root, so that user can change the data, and "+
		"overwrite any file through symbolic links; to prevent this, run the member as that user",
		other.Path, other.Owner)
}

// CheckNextStart returns an error if the next start of a running member would refuse the owner or the permissions of
// its data directory, or if one of ids could not store a new certificate. It skips nil identities, creates no files,
// and ignores errors that may be temporary. created must describe a private file in the directory, as it was right
// after this process created it.
func CheckNextStart(c *config.Config, created fs.FileInfo, ids ...*Identity) error {
	err := recheckDataDir(c.FlagDataDir(), created)
	if errors.Is(err, config.ErrUsage) && OwnerWarning(c.Behavior, err) == "" {
		return err
	}
	for _, id := range ids {
		if id == nil {
			continue
		}
		_, searchErr := os.Stat(id.pairFile())
		if err := errors.Join(host.CheckWritable(id.Dir), searchErr); host.IsDenied(err) {
			return err
		}
	}
	return nil
}
