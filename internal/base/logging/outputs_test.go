package logging

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
)

// Each file keeps its earlier lines, and gets all new ones.
func TestOutputs(t *testing.T) {
	paths := []string{filepath.Join(t.TempDir(), "old"), filepath.Join(t.TempDir(), "new")}
	if err := os.WriteFile(paths[0], []byte("earlier\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, err := config.Parse([]string{"etcd", "--log-outputs", strings.Join(paths, ",")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	log, err := Open(cfg, 1)
	if err != nil {
		t.Fatal(err)
	}
	log.With(zap.String("hint", "fix --name")).Info("fix --name")
	log.Last("fix --name")
	if err := log.Sync(); err != nil {
		t.Fatal(err)
	}

	for i, start := range []string{"earlier\n{", "{"} {
		text, err := os.ReadFile(paths[i])
		if err != nil || !strings.HasPrefix(string(text), start) || strings.Count(string(text), "fix --name") != 3 {
			t.Errorf("%s has %q, %v", paths[i], text, err)
		}
	}
}

func TestOutputRotation(t *testing.T) {
	dir := t.TempDir()
	out, err := openOutputs([]string{filepath.Join(dir, "log")}, &config.LogRotation{MaxSize: 1})
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := io.WriteString(out, strings.Repeat("x", 600<<10)); err != nil {
			t.Fatal(err)
		}
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) != 2 {
		t.Errorf("the directory contains %v with error %v, want the log and one rotated file", files, err)
	}
}

func TestOutputCannotBeOpened(t *testing.T) {
	for _, rotation := range []*config.LogRotation{nil, {}} {
		if _, err := openOutputs([]string{filepath.Join(os.DevNull, "log")}, rotation); err == nil {
			t.Errorf("no error with rotation %v", rotation)
		}
	}
}
