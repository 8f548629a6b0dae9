package access

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"
)

// AuditFile appends to the audit log. If the log is a regular file, AuditFile reopens it when the path names a
// different file, because log rotation renames and deletes files. Its methods are safe for concurrent use.
type AuditFile struct {
	path  string
	limit func(*os.File) io.Writer

	mu struct {
		sync.Mutex // also keeps a stalled disk from blocking one thread for each request
		file       *os.File
		info       fs.FileInfo // of file
	}
}

// OpenAuditFile opens or creates a file that only this user can read. All writes pass through the writer that limit
// returns for the current file.
func OpenAuditFile(path string, limit func(*os.File) io.Writer) (*AuditFile, error) {
	f := &AuditFile{path: path, limit: limit}
	if err := f.open(); err != nil {
		return nil, err
	}
	return f, nil
}

// open opens the path. After an error, the previous file remains in place.
func (f *AuditFile) open() error {
	file, err := os.OpenFile(f.path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	info, err := file.Stat()
	if err != nil {
		return errors.Join(err, file.Close())
	}
	if f.mu.file != nil {
		_ = f.mu.file.Close() // a failed close must not prevent writing the next line to the new file
	}
	f.mu.file = file
	f.mu.info = info
	return nil
}

// Write appends to the file that the path now names. It creates that file if it is missing.
func (f *AuditFile) Write(line []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.info.Mode().IsRegular() {
		info, err := os.Stat(f.path)
		if err != nil || !os.SameFile(info, f.mu.info) { // opening the same file again does no harm
			if err := f.open(); err != nil {
				return 0, err
			}
		}
	}
	return f.limit(f.mu.file).Write(line)
}

// Close waits for the current Write, and closes the file.
func (f *AuditFile) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.file.Close()
}
