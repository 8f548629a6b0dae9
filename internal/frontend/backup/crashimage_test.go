//go:build long

package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/disktest"
	"pontoon/internal/testing/effort"
)

// TestCrashLife is not a test of its own: TestCrashImages runs it under strace. It replaces a backup several times: in
// a schedule that keeps only one, and in a file, as pontoon backup does. After each success, it promises the revision.
func TestCrashLife(t *testing.T) {
	dir := os.Getenv("PONTOON_CRASH_LIFE")
	if dir == "" {
		effort.Elsewhere(t, "as a child process of TestCrashImages")
	}
	promises, err := os.Create(os.Getenv("PONTOON_CRASH_PROMISES"))
	parent := filepath.Dir(filepath.Clean(dir))
	if err := errors.Join(err, os.Mkdir(parent, 0o700), storage.SyncName(parent)); err != nil {
		t.Fatal(err)
	}
	revision := 0
	content := func(_ context.Context, w io.Writer) error {
		revision++
		for i := range 30 {
			fmt.Fprintf(w, `{"key":"%02d","value":"%s"}`+"\n", i, strings.Repeat(strconv.Itoa(revision), 100))
		}
		_, err := fmt.Fprintf(w, `{"end":true,"items":30,"revision":%d}`+"\n", revision)
		return err
	}
	s := schedule(dir)
	s.Keep = 1
	s.Write = content
	for range 4 {
		if err := s.runOnce(t.Context()); err != nil {
			t.Fatal(err)
		}
		temp, err := os.CreateTemp(parent, "all.ndjson.part-")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Save(t.Context(), temp, temp, filepath.Join(parent, "all.ndjson"), Content{Write: content}); err != nil {
			t.Fatal(err)
		}
		if _, err := fmt.Fprint(promises, revision); err != nil {
			t.Fatal(err)
		}
	}
}

func verifyFile(path string) (api.Trailer, error) {
	s, err := Opener{}.File(context.Background(), path)
	if err != nil {
		return api.Trailer{}, err
	}
	return s.End, s.Close()
}

// After a power failure at any time, there is a complete backup that is as new as promised.
func TestCrashImages(t *testing.T) {
	promise, _ := disktest.CrashImages(t, "TestCrashLife", true, func(dir string, promise []byte) string {
		if promise == nil {
			return ""
		}
		promised, err := strconv.ParseInt(string(promise), 10, 64)
		if err != nil {
			return err.Error()
		}
		end, err := verifyFile(filepath.Join(filepath.Dir(dir), "all.ndjson"))
		if err != nil || end.Revision < promised {
			return fmt.Sprintf("all.ndjson is of revision %d, want %d: %v", end.Revision, promised, err)
		}
		own, err := listBackups(t.Context(), dir)
		for _, f := range own {
			if end, ferr := verifyFile(f.Name); ferr == nil && end.Revision >= promised-1 {
				return ""
			} else {
				err = errors.Join(err, ferr)
			}
		}
		return fmt.Sprintf("none of %d files is a backup of revision %d: %v", len(own), promised-1, err)
	})
	if string(promise) != "8" {
		t.Errorf("the last promise is %q", promise)
	}
}
