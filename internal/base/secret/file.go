package secret

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
)

// maxFileBytes is far more than any certificate bundle needs.
const maxFileBytes = 16 << 20

// pipes holds what this process has read from pipes.
var pipes struct {
	sync.Mutex
	all []pipe
}

// pipe is identified by both its name and its inode, because either can be reused.
type pipe struct {
	name string
	info os.FileInfo
	data []byte
}

// ReadFile returns the contents of a credentials file, which must not exceed 16 MiB. Credentials are reloaded, but a
// pipe can be read only once. So for anything other than a regular file, each call returns what the first call read.
func ReadFile(name string) ([]byte, error) {
	info, err := os.Stat(name)
	if err == nil && info.Mode().IsRegular() {
		return readLimited(name)
	}

	pipes.Lock()
	defer pipes.Unlock()
	for _, p := range pipes.all {
		wasDeleted := err != nil // scripts delete a named pipe once it has been read
		if p.name == name && (wasDeleted || os.SameFile(p.info, info)) {
			return slices.Clone(p.data), nil
		}
	}
	data, err := readLimited(name)
	if err != nil || info == nil { // info is nil if the file has just been created
		return data, err
	}
	pipes.all = append(pipes.all, pipe{name, info, slices.Clone(data)})
	return data, nil
}

func readLimited(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if len(data) > maxFileBytes {
		return nil, fmt.Errorf("%s is larger than %d MiB; check the path", name, maxFileBytes>>20)
	}
	return data, err
}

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
