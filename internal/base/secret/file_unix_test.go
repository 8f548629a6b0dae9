//go:build unix

package secret

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// Each pipe keeps its contents, even if a later pipe gets the same name.
func TestReadFileRemembersPipes(t *testing.T) {
	for _, want := range []string{"first", "second"} {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprint(w, want)
		w.Close()
		for i := range 2 {
			if got, err := ReadFile(fmt.Sprint("/dev/fd/", r.Fd())); string(got) != want || err != nil {
				t.Errorf("read %d returned %q, %v; want %q", i+1, got, err, want)
			}
		}
		r.Close()
	}
}

func TestReadRemembersDeletedPipe(t *testing.T) {
	name := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(name, 0o600); err != nil {
		t.Fatal(err)
	}
	want := New()
	go os.WriteFile(name, []byte(want), 0)
	for _, state := range []string{"exists", "is deleted"} {
		if got, err := Read(name); len(got) != 1 || got[0] != want {
			t.Errorf("while the pipe %s, Read returned %q, %v; want %q", state, got, err, want)
		}
		os.Remove(name)
	}
}

func TestReadFileIsLimited(t *testing.T) {
	if _, err := ReadFile("/dev/zero"); err == nil || !strings.Contains(err.Error(), "larger than 16 MiB") {
		t.Errorf("reading an endless file returned %v, want an error about its size", err)
	}
}
