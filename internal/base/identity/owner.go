package identity

import (
	"fmt"
	"os"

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
