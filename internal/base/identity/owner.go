package identity

import (
	"errors"
	"fmt"
	"os"

	"pontoon/internal/base/config"
	"pontoon/internal/base/shell"
)

// OwnerError means that the data directory, or a file in it, belongs to a user other than this process's.
type OwnerError struct {
	Path  string
	Owner int // a user ID
}

func (e *OwnerError) Error() string {
	return fmt.Sprintf("%s belongs to user %d, who could change the data; start this member as that user, "+
		"or run chown -R %d %s", e.Path, e.Owner, os.Geteuid(), shell.Quote(e.Path))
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
