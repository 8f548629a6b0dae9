package identity

import (
	"os"
	"strings"
	"testing"

	"pontoon/internal/base/config"
)

// A directory in which the member could not store its next certificate is reported. A process's directory in /proc is
// immutable, so even root cannot write to it.
func TestUnwritableCertificateDirectory(t *testing.T) {
	const immutable = "/proc/self"
	c := &config.Config{DataDir: t.TempDir()}
	must(t, os.Chmod(c.DataDir, 0o700))
	created, err := os.Stat(c.DataDir)
	must(t, err)
	err = CheckNextStart(c, created, nil, &Identity{Config: Config{Dir: immutable}})
	if err == nil || !strings.Contains(err.Error(), "cannot write to "+immutable) {
		t.Errorf("CheckNextStart returned %v, want an error that names %s", err, immutable)
	}
}
