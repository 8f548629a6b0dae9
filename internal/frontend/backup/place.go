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
	"strings"

	"github.com/minio/minio-go/v7"

	"pontoon/internal/base/config"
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
		if err == nil {
			err = s3(ctx, "--backup-dir", c.BackupDir, nil)
		}
	case strings.Contains(c.BackupDir, "://"), lacksDir:
		err = errors.New("--backup-dir must be a directory or s3://BUCKET/PREFIX")
	}
	if err != nil {
		return fmt.Errorf("%w: %w", config.ErrUsage, err)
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
		for info := range c.ListObjectsIter(ctx, bucket, minio.ListObjectsOptions{Prefix: key}) {
			if info.Err != nil {
				return info.Err
			}
			entries = append(entries, dirEntry{strings.TrimPrefix(info.Key, key), info.Size})
		}
		return ctx.Err()
	})
	return entries, err
}

func listDirectory(dir string) (entries []dirEntry, err error) {
	all, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range all {
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) { // it has just been deleted
			continue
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
		_, err := c.PutObject(ctx, bucket, key, f, f.Size(), minio.PutObjectOptions{
			SendContentMd5:   true,
			DisableMultipart: f.Size() <= 4<<30,
			UserMetadata:     map[string]string{"Sha256": hex.EncodeToString(sum)},
		})
		return err
	})
}

// download copies an object to w, and returns the checksum that it was uploaded with, if any.
func download(ctx context.Context, name string, w io.Writer) (sum string, err error) {
	err = s3(ctx, "download", name, func(ctx context.Context, c *minio.Client, bucket, key string) error {
		body, info, _, err := minio.Core{Client: c}.GetObject(ctx, bucket, key, minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		sum = info.UserMetadata["Sha256"]
		_, err = io.Copy(w, body)
		return errors.Join(err, body.Close())
	})
	return sum, err
}

// checkUpload downloads an object, and compares it with its checksum. This also works if it is encrypted.
func checkUpload(ctx context.Context, name string) error {
	stored := sha256.New()
	sum, err := download(ctx, name, stored)
	if err == nil && sum != hex.EncodeToString(stored.Sum(nil)) {
		return fmt.Errorf("%s %w", name, errDiffers)
	}
	return err
}

// remove deletes a backup, if it exists.
func remove(ctx context.Context, name string) error {
	if InBucket(name) {
		return s3(ctx, "delete", name, func(ctx context.Context, c *minio.Client, bucket, key string) error {
			return c.RemoveObject(ctx, bucket, key, minio.RemoveObjectOptions{})
		})
	}
	if err := os.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
