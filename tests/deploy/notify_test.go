//go:build long

package deploy

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// serviceManager receives notifications like systemd; see sd_notify(3). receive returns the next one, or an empty
// string if none arrives in time.
func serviceManager(t *testing.T, socket string) (receive func(within time.Duration) string) {
	c, err := net.ListenPacket("unixgram", socket)
	harness.Must(t, err)
	t.Cleanup(func() { c.Close() })
	return func(within time.Duration) string {
		harness.Must(t, c.SetReadDeadline(time.Now().Add(within)))
		b := make([]byte, 100)
		n, _, _ := c.ReadFrom(b) // an error is a timeout
		return string(b[:n])
	}
}

// A member notifies systemd when it is ready, while its raft loop responds, and when it stops. It also runs if the
// notifications cannot be delivered.
func TestDeployNotify(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("", "notify") // t.TempDir is too long for the path of a socket
	harness.Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	for name, socket := range map[string]string{
		"path":     filepath.Join(dir, "s"),
		"abstract": fmt.Sprintf("@pontoon-test-%x", rand.Uint64()),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			receive := serviceManager(t, socket)
			s := harness.NewCluster(t, 2)
			start := func(id int, env ...string) *harness.Process {
				s.Env = env
				return s.Spawn(id)
			}
			one := start(1, "NOTIFY_SOCKET="+socket, "WATCHDOG_USEC=300000")
			one.WaitForLog("waiting for member 2")
			if message := receive(time.Millisecond); message != "" {
				t.Fatalf("received %q before the cluster was created", message)
			}
			two := start(2, "NOTIFY_SOCKET="+filepath.Join(dir, "missing"))
			count := map[string]int{} // of each message
			for count["READY=1"] == 0 || count["WATCHDOG=1"] < 3 {
				message := receive(poll.Timeout)
				if message == "READY=1" {
					one.Want(http.StatusOK, http.MethodGet, "/readyz", "")
				}
				count[message]++
				if message == "" {
					t.Fatalf("timed out waiting for a message after %v", count)
				}
			}
			two.WaitForLog("could not notify the service manager") // member 2 cannot become ready without member 1

			one.Signal(syscall.SIGTERM)
			for message := ""; message != "STOPPING=1"; count[message]++ {
				if message = receive(poll.Timeout); message == "" {
					t.Fatalf("timed out waiting for a message after %v", count)
				}
			}
			if code := one.Wait(); code != 0 || count["READY=1"] != 1 || len(count) != 3 {
				t.Errorf("exit code %d; received %v", code, count)
			}
		})
	}
}
