package secret

import (
	"errors"
	"os"
	"path/filepath"
)

// WriteFile replaces a file atomically. Only this user can read it: the new file has a random name until it is
// complete, so that another user who can write to the directory cannot create it first.
func WriteFile(name string, data []byte) error {
	f, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".new-") // with O_EXCL and mode 0600
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	err = errors.Join(err, f.Close())
	if err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}
