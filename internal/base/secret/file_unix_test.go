//go:build unix

package secret

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"pontoon/internal/base/durable"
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
	want := New()
	name := newPipe(t, string(want))
	for _, state := range []string{"exists", "is deleted"} {
		if got, err := Read(name); len(got) != 1 || got[0] != want {
			t.Errorf("while the pipe %s, Read returned %q, %v; want %q", state, got, err, want)
		}
		os.Remove(name)
	}
}

// An agent can serve short-lived credentials through a named pipe.
func TestReadFileReloadsPipe(t *testing.T) {
	name := newPipe(t, "first")
	checkContents(t, name, "without a writer", "first")

	w, err := os.OpenFile(name, os.O_RDWR, 0) // unlike O_WRONLY, this does not wait for a reader
	if err != nil {
		t.Fatal(err)
	}
	want := strings.Repeat("second", 1<<18) // more than the pipe holds, so the writer waits for the reader
	go func() {
		fmt.Fprint(w, want)
		w.Close()
	}()
	checkContents(t, name, "with a new writer", want)
	checkContents(t, name, "after that writer has left", want)
}

// Once a regular file replaces a pipe, ReadFile must forget the pipe's contents, or an old secret could come back.
func TestReadFileForgetsReplacedPipe(t *testing.T) {
	name := newPipe(t, "old")
	if err := durable.WriteFile(name, []byte("new")); err != nil {
		t.Fatal(err)
	}
	checkContents(t, name, "with a regular file", "new")
	os.Remove(name)
	if got, err := ReadFile(name); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("after the file was deleted, ReadFile returned %q, %v; want %v", got, err, fs.ErrNotExist)
	}
}

func TestReadIsLimited(t *testing.T) {
	if got, err := Read("/dev/zero"); err == nil {
		t.Errorf("reading an endless file returned %q, want an error", got)
	}
}

// newPipe creates a named pipe, sends text through it to ReadFile, and returns its name.
func newPipe(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(name, 0o600); err != nil {
		t.Fatal(err)
	}
	go os.WriteFile(name, []byte(text), 0)
	checkContents(t, name, "on the first call", text)
	return name
}

func checkContents(t *testing.T, name, when, want string) {
	t.Helper()
	if got, err := ReadFile(name); string(got) != want || err != nil {
		t.Errorf("%s, ReadFile returned %.20q (%d bytes), %v; want %.20q (%d bytes)", when, got, len(got), err, want, len(want))
	}
}
