package harness

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// MinioReady is the path that returns 200 once SpawnMinio's server accepts writes.
const MinioReady = "/minio/health/cluster"

// SpawnMinio starts an S3 server, or skips the test if it is not installed. It has the bucket my-backups, and accepts
// the credentials my-access-key and my-secret-key. It serves the bucket at my-backups.s3.example.com too.
func SpawnMinio(t *testing.T, address string, flags ...string) *Process {
	t.Helper()
	Need(t, "minio")
	dir := t.TempDir()
	Must(t, os.MkdirAll(filepath.Join(dir, "data", "my-backups"), 0o700))
	p := Run(t, Command(dir, []string{
		"MINIO_ROOT_USER=my-access-key", "MINIO_ROOT_PASSWORD=my-secret-key", "MINIO_BROWSER=off", "MINIO_UPDATE=off",
		"MINIO_DOMAIN=s3.example.com", "HOME=" + dir,
	}, "minio", slices.Concat([]string{"server", "--address", address}, flags, []string{"data"})...))
	p.URL = "http://" + address
	return p
}
