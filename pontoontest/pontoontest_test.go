package pontoontest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"pontoon/internal/testing/poll"
)

// listening reports whether the port of a URL accepts connections.
func listening(url string) bool {
	_, address, _ := strings.Cut(url, "://")
	conn, err := net.Dial("tcp", address)
	return err == nil && conn.Close() == nil
}

func TestOptions(t *testing.T) {
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	generate := Run(t, exec.Command(Binary(t), "secret"))
	generate.Wait()
	if err := os.WriteFile(secret, []byte(generate.Stdout()), 0o600); err != nil {
		t.Fatal(err)
	}
	c := Start(t, WithSecretFile(secret), WithFlags("--max-value-bytes", "1KiB"), WithEnv("PONTOON_DATA_DIR=other"))
	for size, fits := range map[int]bool{1024: true, 1025: false} {
		if _, err := c.Client.Put(t.Context(), "key", make([]byte, size), nil); (err == nil) != fits {
			t.Errorf("a value of %d bytes: %v", size, err)
		}
	}
	if _, err := os.Stat(filepath.Join(c.Dir, "other")); err != nil {
		t.Error(err)
	}
	if st, err := c.Client.Status(t.Context(), 0); err != nil || st.EtcdURL != c.Members[0].EtcdURL {
		t.Errorf("etcd's API is at %s, want %s: %v", st.EtcdURL, c.Members[0].EtcdURL, err)
	}
}

// No member is left after a test that fails, or whose process is killed. A test that fails prints the member's log.
// That test is this one, in a child process.
func TestCleanup(t *testing.T) {
	t.Parallel()
	if ending := os.Getenv("ENDING"); ending != "" {
		m := Start(t, WithBinary(os.Getenv("SERVER"))).Members[0]
		poll.Until(t, "the member to write its log", func() bool { return strings.Contains(m.Stderr(), "serves clients") })
		m.Signal(syscall.SIGSTOP)
		fmt.Println(m.URL)
		if ending == "killed" {
			t.Log(syscall.Kill(os.Getpid(), syscall.SIGKILL))
		}
		t.FailNow()
	}
	for _, ending := range []string{"failed", "killed"} {
		cmd := exec.Command(os.Args[0], "-test.run=^TestCleanup$")
		cmd.Env = append(os.Environ(), "ENDING="+ending, "SERVER="+Binary(t), "TMPDIR="+t.TempDir())
		out, err := cmd.Output()
		url, rest, _ := strings.Cut(string(out), "\n")
		if !strings.HasPrefix(url, "http://") || strings.Contains(rest, "serves clients") != (ending == "failed") {
			t.Fatalf("the %s test printed:\n%s%v", ending, out, err)
		}
		poll.Until(t, "the member of the "+ending+" test to exit", func() bool { return !listening(url) })
	}
}
