package process

import (
	"os"
	"path/filepath"
	"testing"

	"pontoon/tests/internal/harness"
)

// If the file "format" is missing, damaged or wrong, the refusal has the command that leads to the data.
func TestAdviceForTheFormatFile(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct{ release, content, want string }{
		"missing in format 12": {"0bb94313.zip", "", "echo 12 "},
		"missing in format 13": {"1a7cc47e.zip", "", "echo 13 "},
		"damaged in format 12": {"0bb94313.zip", "12 0\n", "echo 12 "},
		"13 in format 12":      {"0bb94313.zip", "13 813e4763\n", "echo 12 "},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, check := installRelease(t, x.release)
			harness.Must(t, os.Remove(filepath.Join(s.DataDir(1), "format")))
			if x.content != "" {
				harness.WriteFile(t, s.DataDir(1), "format", x.content)
			}
			harness.Launch(t, s.Dir, nil, "etcd", "export", "etcd.db", "--data-dir", s.DataDir(1)).WantFailure(1, x.want)
			refused := s.Spawn(1)
			refused.WantFailure(1, x.want)
			harness.RunTool(t, "sh", "-c", harness.Submatches(`(echo .*)`, refused.Stderr())[0])
			s.Start(1)
			check()
		})
	}
}
