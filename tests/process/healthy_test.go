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

	"pontoon/internal/base/membership"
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

// A member that starts with a peer certificate for another host logs the certificate's file name, regardless of how it
// learns about its peers.
func TestStartWithCertificateForAnotherHost(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	company, err := secret.New().CA()
	harness.Must(t, err)
	authority := harness.WriteFile(t, s.Dir, "ca.pem", string(company.PEM()))
	member := harness.WriteFile(t, s.Dir, "member.pem", string(issue(t, company, "spiffe://company/kv")))
	s.SetClient(clientOf(t, company, "pontoon://pontoon/token/root"))
	s.Flags = append(s.Flags, "--cert", member, "--key", member, "--ca", authority)
	s.Start(1)
	s.Join(1)
	waitForVoters(s.Procs[2], []uint64{1, 2})
	s.KillAll()

	pair, err := company.Issue(&url.URL{Scheme: "spiffe", Host: "company"}, []string{"other.example"}, time.Now())
	harness.Must(t, err)
	harness.WriteFile(t, s.Dir, "member.pem", string(pair))
	warning := "would reject the certificate in " + member
	for _, cluster := range []string{s.ClusterFlag(), s.Peer(1)} {
		p := s.Spawn(1, "--cluster", cluster)
		p.WaitForLog("serves clients")
		if n := strings.Count(p.Stderr(), warning); n != 1 {
			t.Errorf("with --cluster %s, the log has %d warnings about the certificate, want 1", cluster, n)
		}
		p.Kill()
	}

	own := membership.WithScheme("https", s.Peer(1))
	other := membership.WithScheme("https", s.Peer(2))
	harness.Launch(t, t.TempDir(), nil, "etcd", "--name=a", "--initial-cluster=a="+own+",b="+other,
		"--listen-peer-urls="+own, "--initial-advertise-peer-urls="+own,
		"--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0",
		"--peer-cert-file="+member, "--peer-key-file="+member, "--peer-trusted-ca-file="+authority).WaitForLog(warning)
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
