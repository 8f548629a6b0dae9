package secret

import (
	"errors"
	"io"
	"io/fs"
	"math"
	"os"
	"sync"

	"pontoon/internal/base/textfile"
)

var (
	pipeContents sync.Map   // maps each pipe's name to the contents last read from it, as a string
	readingPipe  sync.Mutex // without it, two readers could each get a part of the contents
)

// ReadFile returns the text of a credentials file, which may be a pipe. Reading a pipe empties it, so ReadFile
// remembers the contents for later reloads. Only the first call waits for a writer to open the pipe. Later calls return
// the previous contents, unless a writer sends new ones.
func ReadFile(name string) ([]byte, error) { return readFile(name, math.MaxInt64) }

// readFile is like ReadFile, but stops after limit bytes.
func readFile(name string, limit int64) ([]byte, error) {
	info, err := os.Stat(name)
	if err == nil && info.Mode().IsRegular() {
		pipeContents.Delete(name)
		return read(os.Open, name, limit)
	}

	readingPipe.Lock()
	defer readingPipe.Unlock()
	previous, wasRead := pipeContents.Load(name)
	var data []byte
	switch {
	case !wasRead:
		data, err = read(os.Open, name, limit)
	case err == nil && info.Mode().Type() == fs.ModeNamedPipe: // a terminal is not read again
		data, err = read(openWithoutWaiting, name, limit)
	}

	// Scripts delete a named pipe once it has been read.
	nothingNew := (err == nil && len(data) == 0) || errors.Is(err, fs.ErrNotExist)
	if wasRead && nothingNew {
		return []byte(previous.(string)), nil
	}
	if err != nil {
		return nil, err
	}
	pipeContents.Store(name, string(data))
	return data, nil
}

func read(open func(string) (*os.File, error), name string, limit int64) ([]byte, error) {
	f, err := open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return textfile.ReadAll(io.LimitReader(f, limit))
}
