//go:build long && linux

package process

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pontoon/internal/base/secret"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// These tests make mistakes that have no effect until a member reconnects or restarts.

// waitForProblem waits until a member's status includes a problem with this text, or until it no longer does. The
// member must stay ready.
func waitForProblem(p *harness.Process, timeout time.Duration, text string, want bool) {
	p.T.Helper()
	poll.Within(p.T, timeout, fmt.Sprintf("the presence of %q in the status to be %t", text, want), func() bool {
		return strings.Contains(strings.Join(p.Status().Problems, "\n"), text) == want
	})
	p.WaitForStatus(http.StatusOK, http.MethodGet, "/readyz", "")
}

func TestStatusReportsBlockedConnections(t *testing.T) {
	t.Parallel()
	s := harness.NewNetCluster(t, 3)
	s.Start(1, 2, 3)
	leader := s.Procs[s.Leader()]
	const problem = "cannot open new connections"
	s.AllowNewConnections(false)
	waitForProblem(leader, 90*time.Second, problem, true)
	leader.Put("color", "blue")
	s.AllowNewConnections(true)
	waitForProblem(leader, 20*time.Second, problem, false)
}

func TestStatusReportsCertificateAndPermissions(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 2)
	company, err := secret.New().CA()
	harness.Must(t, err)
	authority := harness.WriteFile(t, s.Dir, "ca.pem", string(company.PEM()))
	member := harness.WriteFile(t, s.Dir, "member.pem", string(issue(t, company, "spiffe://company/kv")))
	s.SetClient(clientOf(t, company, "pontoon://pontoon/token/root"))
	s.Flags = append(s.Flags, "--cert", member, "--key", member, "--ca", authority)
	s.Start(1, 2)

	pair, err := company.Issue(&url.URL{Scheme: "spiffe", Host: "company"}, []string{"other.example"}, time.Now())
	harness.Must(t, err)
	harness.WriteFile(t, s.Dir, "member.pem", string(pair))
	waitForProblem(s.Procs[1], poll.Timeout, "would reject the certificate in "+member, true)

	harness.Must(t, os.Chmod(s.DataDir(1), 0o777))
	waitForProblem(s.Procs[1], poll.Timeout, "chmod -R", true)
	harness.Must(t, os.Chmod(s.DataDir(1), 0o700))
	waitForProblem(s.Procs[1], poll.Timeout, "chmod -R", false)
}

// A bind mount has the same device number as the data directory.
func TestMountedLogIsRefused(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	s.Procs[1].Stop()
	harness.Need(t, "unshare", "mount")
	harness.NewNetns(t) // skips the test if this user cannot create namespaces
	const script = `exec unshare -m sh -c 'mount --bind "$0" "$0" && exec "$@"' %q "$@"`
	s.SpawnInShell(1, fmt.Sprintf(script, filepath.Join(s.DataDir(1), "wal"))).WantFailure(1, "is a mount point")
}
