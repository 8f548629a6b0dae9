package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"filippo.io/age"

	"pontoon/api"
	"pontoon/internal/frontend/httpapi"
	"pontoon/internal/replication/storage"
)

// Content defines what a backup contains.
type Content struct {
	Write      func(context.Context, io.Writer) error // writes an export of one revision
	Recipients []string                               // public keys to encrypt it for, if any
	NeedKeys   bool                                   // fail with ErrEmpty if there are no keys
}

// Copy writes the backup to out. It verifies it on the way, because an encrypted backup cannot be read afterwards.
func (c Content) Copy(ctx context.Context, out io.Writer) (end api.Trailer, err error) {
	buffer := bufio.NewWriterSize(out, 1<<20)
	plain, finish := io.Writer(buffer), func() error { return nil }
	if len(c.Recipients) > 0 {
		to, err := age.ParseRecipients(strings.NewReader(strings.Join(c.Recipients, "\n")))
		if err != nil {
			return end, errors.New("a recipient must be a public key from age-keygen (age1…)") // it may be a private one
		}
		w, err := age.Encrypt(buffer, to...)
		if err != nil {
			return end, err
		}
		plain, finish = w, w.Close
	}
	r, w := io.Pipe()
	verified := make(chan error)
	go func() {
		var err error
		end, err = httpapi.VerifyBackup(r)
		r.CloseWithError(err)
		verified <- err
	}()
	err = c.Write(ctx, io.MultiWriter(plain, w))
	w.CloseWithError(err)
	if err = cmp.Or(err, <-verified); err != nil {
		return end, err
	}
	if c.NeedKeys && end.Items == 0 {
		return end, ErrEmpty
	}
	return end, cmp.Or(finish(), buffer.Flush())
}

// Save writes a backup to temp, a new file that it closes. When the backup is complete and has been verified on disk,
// Save renames it to path, replacing an older file. If only the last step fails, syncing the new name, the new file
// remains; after any other error, the older one does. All writes go through out, which is temp or wraps it.
//
// If path is in a bucket, temp must come from Stage. Save uploads it, and downloads it again to check it.
func Save(ctx context.Context, temp *os.File, out io.Writer, path string, c Content) (end api.Trailer, err error) {
	written, stored := sha256.New(), sha256.New()
	end, err = c.Copy(ctx, io.MultiWriter(out, written))
	if err == nil {
		err = temp.Sync()
	}
	if err == nil {
		err = readBack(ctx, temp, path, stored)
	}
	if err == nil && !bytes.Equal(written.Sum(nil), stored.Sum(nil)) {
		err = fmt.Errorf("%s cannot be restored: it differs from what was written", path)
	}
	if err = errors.Join(err, temp.Close()); InBucket(path) {
		return end, err
	} else if err == nil {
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

// readBack copies to w what has been stored: the data in the bucket, or on disk rather than in the page cache.
func readBack(ctx context.Context, f *os.File, path string, w io.Writer) error {
	size, err := f.Seek(0, io.SeekEnd)
	if err = cmp.Or(err, storage.EvictPageCache(f)); err != nil {
		return err
	}
	if !InBucket(path) {
		_, err = io.Copy(w, reader{ctx, io.NewSectionReader(f, 0, size)})
		return err
	}
	if err := upload(ctx, path, io.NewSectionReader(f, 0, size)); err != nil {
		return err
	}
	return download(ctx, path, w)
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
func (s *Schedule) files(ctx context.Context) (own []file, next int, err error) {
	all, err := listFiles(ctx, s.Dir)
	for _, name := range all {
		parts := nameParts.FindStringSubmatch(name)
		if parts == nil {
			continue
		}
		number, _ := strconv.Atoi(parts[1]) // eight digits
		next = max(next, number)
		if parts[3] == s.owner() {
			began, _ := time.Parse(stamp, parts[2]) // if invalid, the backup counts as very old
			own = append(own, file{name: name, began: began})
		}
	}
	return own, min(next+1, maxNumber), err
}
