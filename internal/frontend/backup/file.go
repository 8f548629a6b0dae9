package backup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"time"

	"pontoon/api"
	"pontoon/internal/frontend/httpapi"
	"pontoon/internal/replication/storage"
)

// Save writes a backup to temp, a new file that it closes. When the backup is complete and has been verified on disk,
// Save renames it to path, replacing an older file. If only the last step fails, syncing the new name, the new file
// remains; after any other error, the older one does. All writes go through out, which is temp or wraps it.
func Save(
	ctx context.Context, temp *os.File, out io.Writer, path string, write func(context.Context, io.Writer) error,
) (end api.Trailer, err error) {
	w := bufio.NewWriterSize(out, 1<<20)
	if err = write(ctx, w); err == nil {
		err = w.Flush()
	}
	if err == nil {
		err = temp.Sync()
	}
	if err == nil {
		end, err = readBack(ctx, temp)
	}
	if err = errors.Join(err, temp.Close()); err == nil {
		err = os.Rename(temp.Name(), path)
	}
	if err != nil {
		return end, errors.Join(err, os.Remove(temp.Name()))
	}
	if err := storage.SyncName(path); err != nil {
		return end, fmt.Errorf("sync the directory of %s: %w", path, err)
	}
	return end, nil
}

// readBack verifies the data on disk, not that in the page cache.
func readBack(ctx context.Context, f *os.File) (end api.Trailer, err error) {
	if err := storage.EvictPageCache(f); err != nil {
		return end, err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return end, err
	}
	return httpapi.VerifyBackup(reader{ctx, f})
}

// reader reads until its context ends, because verifying a large backup takes minutes.
type reader struct {
	ctx context.Context
	io.Reader
}

func (r reader) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.Reader.Read(b)
}

func verifyFile(path string) (end api.Trailer, err error) {
	f, err := os.Open(path)
	if err != nil {
		return end, err
	}
	defer f.Close()
	return httpapi.VerifyBackup(f)
}

// file is a backup of this member. Its name is
//
//	pontoon-backup-NUMBER-TIME-CLUSTER-MEMBER.ndjson
//
// where NUMBER is higher than that of every backup that was already in the directory. So names sort in the order in
// which the backups were written. Files with other names are never deleted.
type file struct {
	name  string
	began time.Time // has a monotonic time if this process has written it
}

const (
	stamp     = "20060102T150405Z" // layout of TIME
	maxNumber = 99_999_999
)

var nameParts = regexp.MustCompile(`^pontoon-backup-(\d{8})-(\w+)(-[0-9a-f]{16}-\d+)\.ndjson$`)

func (s *Schedule) name(number int, began time.Time) string {
	return fmt.Sprintf("pontoon-backup-%08d-%s%s.ndjson", number, began.UTC().Format(stamp), s.owner())
}

// owner returns the part of a file name that tells whose backup it is.
func (s *Schedule) owner() string { return fmt.Sprintf("-%016x-%d", s.Cluster, s.Member) }

// files returns the backups of this member, oldest first, and the number for the next one.
func (s *Schedule) files() (own []file, next int, err error) {
	all, err := os.ReadDir(s.Dir) // sorted
	for _, e := range all {
		parts := nameParts.FindStringSubmatch(e.Name())
		if parts == nil || !e.Type().IsRegular() {
			continue
		}
		number, _ := strconv.Atoi(parts[1]) // eight digits
		next = max(next, number)
		if parts[3] == s.owner() {
			began, _ := time.Parse(stamp, parts[2]) // if invalid, the backup counts as very old
			own = append(own, file{name: e.Name(), began: began})
		}
	}
	return own, min(next+1, maxNumber), err
}
