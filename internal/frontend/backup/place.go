package backup

// This file implements the operations on a backup location: a directory, or a bucket if the path begins with
// s3://. Failures to reach a backup are of type *fs.PathError in both cases, unlike errors in its content.

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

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

// stallLimit is how long a connection to a bucket may stall. A request is attempted three times.
const stallLimit = 20 * time.Second

// stallConn is a connection that fails if it makes no progress in either direction.
type stallConn struct{ net.Conn }

func (c stallConn) Read(b []byte) (int, error)  { return c.extended().Read(b) }
func (c stallConn) Write(b []byte) (int, error) { return c.extended().Write(b) }

func (c stallConn) extended() net.Conn {
	_ = c.SetDeadline(time.Now().Add(stallLimit)) // fails only if the connection is closed, which the caller notices
	return c.Conn
}

var transport = &http.Transport{
	Proxy:              http.ProxyFromEnvironment,
	DisableCompression: true,
	DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := (&net.Dialer{Timeout: stallLimit}).DialContext(ctx, network, address)
		return stallConn{c}, err
	},
}

// s3 checks name and the endpoint, and calls do, unless it is nil, with the bucket and the key. It creates a new client
// each time, so that renewed credentials are used.
func s3(ctx context.Context, op, name string, do func(context.Context, *minio.Client, string, string) error) error {
	endpoint := cmp.Or(os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com")
	u, err := url.Parse(endpoint)
	if err != nil || u.Host == "" || strings.Trim(u.Path, "/") != "" {
		return &fs.PathError{Op: op, Path: name, Err: errors.New("AWS_ENDPOINT_URL must have the form https://HOST")}
	}

	ctx, cancel := context.WithTimeout(ctx, 6*time.Hour) // for an endpoint that is extremely slow, but never stalls
	defer cancel()
	c, err := minio.New(u.Host, &minio.Options{
		Secure:     u.Scheme != "http",
		Region:     cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")),
		Transport:  transport,
		MaxRetries: 3,
		Creds: credentials.NewChainCredentials([]credentials.Provider{
			&credentials.EnvAWS{},
			&credentials.FileAWSCredentials{},
			&credentials.IAM{Client: &http.Client{Timeout: 2 * time.Second}},
		}),
	})

	bucket, key, _ := strings.Cut(strings.TrimPrefix(name, "s3://"), "/")
	if err == nil {
		err = s3utils.CheckValidBucketName(bucket)
	}
	if err == nil && do != nil {
		err = do(ctx, c, bucket, key)
	}
	if err != nil {
		return &fs.PathError{Op: op, Path: name, Err: err}
	}
	return nil
}

// dirEntry is a regular file in a directory, or an object in a bucket.
type dirEntry struct {
	name string // without the directory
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
			entries = append(entries, dirEntry{path.Base(info.Key), info.Size})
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
