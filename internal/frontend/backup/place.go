package backup

// This file has the operations on the place where backups are kept: a directory, or a bucket if the path begins with
// s3://. Failures to reach a backup are of type *fs.PathError in both cases, unlike faults in its content.

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// InBucket reports whether name is an s3:// URL.
func InBucket(name string) bool { return strings.HasPrefix(name, "s3://") }

func join(dir, name string) string { return strings.TrimSuffix(dir, "/") + "/" + name }

// s3 calls do with the bucket and the key of name. The client is new each time, so that renewed credentials are used.
func s3(
	ctx context.Context, op, name string, limit time.Duration, do func(context.Context, *minio.Client, string, string) error,
) error {
	u, err := url.Parse(cmp.Or(os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com"))
	if err != nil || u.Host == "" {
		return &fs.PathError{Op: op, Path: name, Err: errors.New("AWS_ENDPOINT_URL must have the form https://HOST")}
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	c, err := minio.New(u.Host, &minio.Options{
		Secure: u.Scheme != "http", Region: cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")),
		Transport: http.DefaultTransport, MaxRetries: 3,
		Creds: credentials.NewChainCredentials([]credentials.Provider{&credentials.EnvAWS{},
			&credentials.FileAWSCredentials{}, &credentials.IAM{Client: &http.Client{Timeout: 2 * time.Second}}}),
	})
	if bucket, key, _ := strings.Cut(strings.TrimPrefix(name, "s3://"), "/"); err == nil {
		err = do(ctx, c, bucket, key)
	}
	if err != nil {
		return &fs.PathError{Op: op, Path: name, Err: err}
	}
	return nil
}

// listFiles returns the sorted names of the files in dir.
func listFiles(ctx context.Context, dir string) (names []string, err error) {
	if !InBucket(dir) {
		all, err := os.ReadDir(dir)
		for _, e := range all {
			if e.Type().IsRegular() {
				names = append(names, e.Name())
			}
		}
		return names, err
	}
	err = s3(ctx, "list", join(dir, ""), time.Minute, func(ctx context.Context, c *minio.Client, bucket, key string) error {
		for o := range c.ListObjectsIter(ctx, bucket, minio.ListObjectsOptions{Prefix: key}) {
			if o.Err != nil {
				return o.Err
			}
			names = append(names, path.Base(o.Key))
		}
		return ctx.Err()
	})
	return names, err
}

// upload uses one request, which limits a backup to 5 GB, but leaves no parts behind if it is interrupted.
func upload(ctx context.Context, name string, f *io.SectionReader) error {
	return s3(ctx, "upload", name, time.Hour, func(ctx context.Context, c *minio.Client, bucket, key string) error {
		_, err := c.PutObject(ctx, bucket, key, f, f.Size(), minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true})
		return err
	})
}

func download(ctx context.Context, name string, w io.Writer) error {
	return s3(ctx, "download", name, time.Hour, func(ctx context.Context, c *minio.Client, bucket, key string) error {
		o, err := c.GetObject(ctx, bucket, key, minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		defer o.Close()
		_, err = io.Copy(w, o)
		return err
	})
}

// remove deletes a backup, if it exists.
func remove(ctx context.Context, name string) error {
	if InBucket(name) {
		return s3(ctx, "delete", name, time.Minute, func(ctx context.Context, c *minio.Client, bucket, key string) error {
			return c.RemoveObject(ctx, bucket, key, minio.RemoveObjectOptions{})
		})
	}
	if err := os.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
