package backup

import (
	"crypto/rand"
	"os"
	"path/filepath"

	"golang.org/x/sys/windows"
)

// Stage creates a private file that disappears when it is closed or the process ends.
func Stage(dir string) (*os.File, error) {
	path := filepath.Join(dir, "pontoon-backup-"+rand.Text())
	return os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR|windows.O_FILE_FLAG_DELETE_ON_CLOSE, 0o600)
}
