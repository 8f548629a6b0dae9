package backup

// This file implements the operations on a backup location: a directory, or a bucket if the path begins with
// s3://. Failures to reach a backup are of type *fs.PathError in both cases, unlike errors in its content.

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"

	"pontoon/internal/base/config"
	"pontoon/internal/data/backupfile"
)

// InBucket reports whether name is an s3:// URL.
func InBucket(name string) bool { return strings.HasPrefix(name, "s3://") }

func join(dir, name string) string { return strings.TrimSuffix(dir, "/") + "/" + name }

// CheckFlags rejects a location or a recipient with which no backup could ever succeed. It sends no request, because a
// member must start while the bucket is unreachable.
func CheckFlags(ctx context.Context, c *config.Config) error {
	_, err := encrypt(io.Discard, c.BackupRecipients)
	lacksDir := c.BackupDir == "" && len(c.BackupRecipients) > 0
	switch {
	case InBucket(c.BackupDir):
		if invalid := checkS3Settings(ctx, c.BackupDir); invalid != nil {
			err = fmt.Errorf("%s %s: %w", c.Flag("backup-dir"), c.BackupDir, invalid)
		}
	case strings.Contains(c.BackupDir, "://"), lacksDir:
		err = fmt.Errorf("%s must be a directory or s3://BUCKET/PREFIX", c.Flag("backup-dir"))
	}
	if err != nil {
		return config.AsUsage(err)
	}
	return nil
}

// dirEntry is a regular file in a directory, or an object in a bucket.
type dirEntry struct {
	name string // without the directory; in a bucket, the name of a subdirectory ends with a slash
	size int64
}

// listFiles returns the files in dir, sorted by name.
func listFiles(ctx context.Context, dir string) (entries []dirEntry, err error) {
	if !InBucket(dir) {
		return listDirectory(dir)
	}
	err = s3(ctx, "list", join(dir, ""), func(ctx context.Context, c *minio.Client, bucket, key string) error {
		entries = nil
		for info := range c.ListObjectsIter(ctx, bucket, minio.ListObjectsOptions{Prefix: key}) {
			if info.Err != nil {
				return info.Err
			}
			entries = append(entries, dirEntry{strings.TrimPrefix(info.Key, key), info.Size})
		}
		return ctx.Err()
	})
	// Some servers list objects in an arbitrary order, such as Storj and Amazon's directory buckets.
	slices.SortFunc(entries, func(a, b dirEntry) int { return strings.Compare(a.name, b.name) })
	return entries, err
}

func listDirectory(dir string) (entries []dirEntry, err error) {
	all, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range all {
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) { // it has just been deleted, and its replacement may be missing from all
			return listDirectory(dir)
		}
		if err != nil {
			return nil, err
		}
		if info.Mode().IsRegular() {
			entries = append(entries, dirEntry{e.Name(), info.Size()})
		}
	}
	return entries, nil
}

// upload stores f together with its checksum. Up to 4 GiB, it uses a single request, which leaves no parts behind if
// it is interrupted.
func upload(ctx context.Context, name string, f *io.SectionReader, sum []byte) error {
	return s3(ctx, "upload", name, func(ctx context.Context, c *minio.Client, bucket, key string) error {
		_, err := c.PutObject(ctx, bucket, key, io.NewSectionReader(f, 0, f.Size()), f.Size(), minio.PutObjectOptions{
			SendContentMd5:   true,
			DisableMultipart: f.Size() <= 4<<30,
			UserMetadata:     map[string]string{"Sha256": hex.EncodeToString(sum)},
		})
		return err
	})
}

// checkSize returns an error unless an object exists and has this size.
func checkSize(ctx context.Context, name string, size int64) error {
	var info minio.ObjectInfo
	err := s3(ctx, "check", name, func(ctx context.Context, c *minio.Client, bucket, key string) (err error) {
		info, err = c.StatObject(ctx, bucket, key, minio.StatObjectOptions{})
		return err
	})
	if err == nil && info.Size != size {
		return fmt.Errorf("%s %w", name, errDiffers)
	}
	return err
}

// download copies an object to w, and returns the checksum in its metadata. That is nil if the server does not keep
// metadata, or if the object was copied by a tool that does not.
func download(ctx context.Context, name string, w io.Writer) (sum []byte, err error) {
	err = s3(ctx, "download", name, func(ctx context.Context, c *minio.Client, bucket, key string) error {
		body, info, _, err := minio.Core{Client: c}.GetObject(ctx, bucket, key, minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		// Another tool may use the same name for a checksum in another format.
		if decoded, err := hex.DecodeString(info.UserMetadata["Sha256"]); err == nil && len(decoded) == sha256.Size {
			sum = decoded
		}
		_, err = io.Copy(w, body)
		return errors.Join(err, body.Close())
	})
	return sum, err
}

// verifyObject checks a backup in a bucket: against the checksum in its metadata, which also works if it is encrypted,
// or otherwise by its content. An encrypted backup without a checksum passes, as it does in a directory.
func verifyObject(ctx context.Context, name string) error {
	stored := sha256.New()
	sum, err := download(ctx, name, stored)
	if err != nil {
		return err
	}
	if sum != nil {
		return compareSums(name, stored.Sum(nil), sum)
	}

	in, err := openStream(ctx, name) // needs no disk space, unlike Opener.File
	if err != nil {
		return err
	}
	defer in.Close()
	content, encrypted, err := decode(in)
	if err != nil || encrypted {
		return err
	}
	_, err = backupfile.Verify(content)
	return err
}

// remove deletes a backup, if it exists.
func remove(ctx context.Context, name string) error {
	if InBucket(name) {
		return s3(ctx, "delete", name, func(ctx context.Context, c *minio.Client, bucket, key string) error {
			err := c.RemoveObject(ctx, bucket, key, minio.RemoveObjectOptions{})
			if minio.ToErrorResponse(err).Code == minio.NoSuchKey { // from Google; Amazon reports success
				return nil
			}
			return err
		})
	}
	if err := os.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
