package storage

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// The small files of a data directory. Each is always replaced as a whole.

func (d *Store) incarnationPath() string { return filepath.Join(d.Dir, "incarnation") }

// lastIncarnation returns the incarnation of the previous start, or 0 for a new member.
func (d *Store) lastIncarnation() (last uint64, err error) {
	path := d.incarnationPath()
	hint := fmt.Sprintf("write a number there that is higher than all earlier ones, such as %d",
		time.Now().Add(24*time.Hour).UnixMilli())
	switch b, err := os.ReadFile(path); {
	case err == nil:
		text, err := verifyChecksum(b)
		if line, ok := strings.CutSuffix(string(b), "\n"); err != nil && ok { // written by an operator, without a checksum
			text, err = line, nil
		}
		if err == nil {
			last, err = strconv.ParseUint(text, 10, 63) // 63 bits, so that it cannot overflow
		}
		if err != nil {
			return 0, fmt.Errorf("%w: %s is damaged; %s", ErrRefused, path, hint)
		}
	case !errors.Is(err, fs.ErrNotExist):
		return 0, fmt.Errorf("%w: read %s: %w", ErrDisk, path, err)
	case d.Exists():
		return 0, fmt.Errorf("%w: %s is missing; %s", ErrRefused, path, hint)
	}
	return last, nil
}

// addChecksum appends a CRC-32C and a newline to the only line of a small file.
func addChecksum(line string) string {
	return fmt.Sprintf("%s %08x\n", line, crc32.Checksum([]byte(line), castagnoli))
}

// verifyChecksum returns the line that was passed to addChecksum.
func verifyChecksum(b []byte) (string, error) {
	if at := bytes.LastIndexByte(b, ' '); at >= 0 && addChecksum(string(b[:at])) == string(b) {
		return string(b[:at]), nil
	}
	return "", errBadFormat
}

// MarkRemoved makes sure that a removed member never starts again with this directory, because IDs
// are never reused. Open returns reason as an error.
func (d *Store) MarkRemoved(reason string) error {
	return writeFileSync(filepath.Join(d.Dir, "removed"), reason+"\n")
}

// writeFileSync replaces a small file. After a crash, the file has either the old or the new
// content.
func writeFileSync(path, content string) error {
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, werr := f.WriteString(content)
	if err := errors.Join(werr, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(path+".tmp", path); err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

// syncDir makes changes of the names in dir durable.
func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// SyncName makes the name of a file or directory durable. If this process has no access to the parent
// directory, or the file system does not support syncing directories, SyncName syncs all file systems
// instead.
func SyncName(path string) error {
	err := syncDir(filepath.Dir(path))
	for _, refused := range []error{fs.ErrPermission, errors.ErrUnsupported, syscall.EINVAL, syscall.EROFS} {
		if errors.Is(err, refused) {
			syncAll()
			return nil
		}
	}
	return err
}

// MemberNumber returns the random instance ID of a member without data, and creates it if it does
// not exist or is damaged. See membership.Member.
func (d *Store) MemberNumber() (uint64, error) {
	if b, err := os.ReadFile(d.NumberPath()); err == nil {
		if text, err := verifyChecksum(b); err == nil {
			return strconv.ParseUint(text, 10, 64)
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	var b [8]byte
	rand.Read(b[:]) // never fails (crypto/rand)
	number := binary.LittleEndian.Uint64(b[:]) | 1
	return number, writeFileSync(d.NumberPath(), addChecksum(strconv.FormatUint(number, 10)))
}

// NumberPath returns the path of the file that contains the instance ID.
func (d *Store) NumberPath() string { return filepath.Join(d.Dir, "number") }
