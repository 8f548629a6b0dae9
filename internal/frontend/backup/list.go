package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"pontoon/api"
	"pontoon/internal/frontend"
)

// file is a scheduled backup. Its name is
//
//	pontoon-backup-NUMBER-TIME-revision-N-keys-N-hmac-SIGNATURE-CLUSTER-MEMBER.ndjson
//
// so a list needs neither a download nor the private key. NUMBER is higher than that of every backup that was already
// in the directory, so names sort in the order in which the backups were written. Files with other names are never
// deleted. Without a cluster secret, the name has no signature (signature.go).
//
// The name of an extra backup (extra.go) ends in -extra.ndjson. Its NUMBER is only higher than that of every regular
// backup, so that it sorts by its time among those of versions that do not recognize such names.
type file struct {
	api.Backup      // Time has a monotonic time if this process wrote the backup
	number          int
	cluster, member uint64
	signature       string
	extra           bool
}

const (
	stamp     = "20060102T150405Z" // layout of TIME
	maxNumber = 99_999_999
)

var nameParts = regexp.MustCompile(
	`^pontoon-backup-(\d{8})-(\w+)-revision-(\d+)-keys-(\d+)(?:-hmac-([0-9a-f]{32}))?-([0-9a-f]{16})-(\d+)(-extra)?\.ndjson$`)

// baseName returns the name of f without its directory.
func (f file) baseName() string {
	signature := ""
	if f.isSigned() {
		signature = signaturePrefix + f.signature
	}
	kind := ""
	if f.extra {
		kind = "-extra"
	}
	return fmt.Sprintf("pontoon-backup-%08d-%s-revision-%d-keys-%d%s-%016x-%d%s.ndjson",
		f.number, f.Time.UTC().Format(stamp), f.Revision, f.Keys, signature, f.cluster, f.member, kind)
}

// parseFile returns the scheduled backup at a path, and reports whether the path is named like one.
func parseFile(path string) (file, bool) {
	f := file{Backup: api.Backup{Name: path}}
	parts := nameParts.FindStringSubmatch(filepath.Base(path))
	if parts == nil || strings.HasSuffix(path, "/") {
		return f, false
	}
	// The numbers consist of digits. A backup with an invalid time counts as very old.
	f.number, _ = strconv.Atoi(parts[1])
	f.Time, _ = time.Parse(stamp, parts[2])
	f.Revision, _ = strconv.ParseInt(parts[3], 10, 64)
	f.Keys, _ = strconv.ParseInt(parts[4], 10, 64)
	f.signature = parts[5]
	f.cluster, _ = strconv.ParseUint(parts[6], 16, 64)
	f.member, _ = strconv.ParseUint(parts[7], 10, 64)
	f.extra = parts[8] != ""
	return f, true
}

func (f file) isExtra() bool   { return f.extra }
func (f file) isRegular() bool { return !f.extra }

// IsExtra reports whether a path has the name of an extra backup.
func IsExtra(path string) bool {
	f, _ := parseFile(path)
	return f.extra
}

// IsScheduled reports whether a path has the name of a scheduled backup.
func IsScheduled(path string) bool {
	_, scheduled := parseFile(path)
	return scheduled
}

// parseFiles returns the entries of dir that are scheduled backups.
func parseFiles(dir string, entries []dirEntry) (files []file) {
	for _, e := range entries {
		if f, scheduled := parseFile(join(dir, e.name)); scheduled {
			f.Bytes = e.size
			files = append(files, f)
		}
	}
	return files
}

// listBackups returns the scheduled backups of all clusters in dir, in the order in which they were written.
func listBackups(ctx context.Context, dir string) ([]file, error) {
	entries, err := listFiles(ctx, dir)
	return parseFiles(dir, entries), err
}

// listIfExists is like listBackups, for a directory that the first backup creates.
func listIfExists(ctx context.Context, dir string) ([]file, error) {
	files, err := listBackups(ctx, dir)
	if errors.Is(err, fs.ErrNotExist) && !InBucket(dir) { // for a bucket, the missing file is one with credentials
		return nil, nil
	}
	return files, err
}

// filter returns the files for which keep returns true.
func filter(files []file, keep func(file) bool) []file {
	return slices.DeleteFunc(slices.Clone(files), func(f file) bool { return !keep(f) })
}

// byTime returns the files sorted by their times.
func byTime(files []file) []file {
	return slices.SortedStableFunc(slices.Values(files), func(a, b file) int { return a.Time.Compare(b.Time) })
}

// describe returns the files as clients see them, oldest first.
func describe(files []file) []api.Backup {
	backups := []api.Backup{} // never null in JSON
	for _, f := range byTime(files) {
		backups = append(backups, f.Backup)
	}
	return backups
}

// List returns the scheduled backups of all clusters in dir, oldest first.
func List(ctx context.Context, dir string) ([]api.Backup, error) {
	files, err := listBackups(ctx, dir)
	return describe(files), err
}

// List returns the backups that any member of this cluster has written to Dir, oldest first.
func (s *Schedule) List(ctx context.Context) ([]api.Backup, error) {
	files, err := listIfExists(ctx, s.Dir)
	return describe(filter(files, s.isOfCluster)), err
}

func (s *Schedule) isOfCluster(f file) bool { return f.cluster == s.Cluster }

func (s *Schedule) isOwn(f file) bool { return s.isOfCluster(f) && f.member == s.Member }

// Open implements frontend.Backups.
func (s *Schedule) Open(ctx context.Context, b api.Backup) (io.ReadCloser, error) {
	f, _ := parseFile(b.Name) // List returns only scheduled backups
	stored, err := f.openAuthenticated(ctx, s.Secrets())
	if err != nil {
		return nil, err
	}
	content, encrypted, err := decode(reader{ctx, stored})
	if encrypted {
		err = frontend.ErrEncrypted
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", b.Name, err), stored.Close())
	}
	return readCloser{content, stored}, nil
}

type readCloser struct {
	io.Reader
	io.Closer
}

// openStream opens a file or an object for reading once. It needs no disk space.
func openStream(ctx context.Context, name string) (io.ReadCloser, error) {
	if !InBucket(name) {
		return os.Open(name)
	}
	r, w := io.Pipe()
	go func() {
		_, err := download(ctx, name, w) // fails when r is closed
		w.CloseWithError(err)
	}()
	return r, nil
}
