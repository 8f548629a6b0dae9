//go:build long

package process

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"pontoon/internal/base/membership"
	"pontoon/internal/base/secret"
	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// peerCertificate returns etcd's variables for a certificate that is valid for all members.
func peerCertificate(t *testing.T) (env []string) {
	ca, err := secret.New().CA()
	harness.Must(t, err)
	pair, err := ca.Issue(&url.URL{Scheme: "test", Host: "member"}, []string{"127.0.0.1"}, time.Now())
	harness.Must(t, err)
	dir := t.TempDir()
	pairFile := harness.WriteFile(t, dir, "pair.pem", string(pair))
	caFile := harness.WriteFile(t, dir, "ca.pem", string(ca.PEM()))
	return []string{"ETCD_PEER_CERT_FILE=" + pairFile, "ETCD_PEER_KEY_FILE=" + pairFile, "ETCD_PEER_TRUSTED_CA_FILE=" + caFile}
}

// restart starts m again with these peer ports, and with settings for the first start that a new member would refuse.
func (m *etcdMember) restart(t *testing.T, listen string, env []string) {
	m.Kill()
	m.Process = harness.Launch(t, m.dir, append(env, "PONTOON_DISK_RESERVE=0"), "etcd", "--name", m.name,
		"--listen-peer-urls", listen, "--listen-client-urls", m.url,
		"--initial-cluster", "gone=https://127.0.0.1:1", "--discovery-srv", "example.invalid")
	m.URL = m.url
	m.waitReady()
}

// With etcd's settings, members enable TLS one at a time: the first two on their ports, and the third on a second port.
func TestProcessEnablePeerTLSAsEtcd(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	all := []*etcdMember{newEtcdMember(t, "a"), newEtcdMember(t, "b"), newEtcdMember(t, "c")}
	for _, m := range all {
		m.start(t, all)
	}
	for _, m := range all {
		m.waitReady()
	}
	secure := []string{
		membership.WithScheme("https", all[0].peer),
		membership.WithScheme("https", all[1].peer),
		"https://" + pontoontest.FreeAddress(t),
	}
	update := func(i int) {
		c := all[i].dial(t, "", "")
		id := all[i].id(t)
		poll.Until(t, "the update", func() bool { return errorOf(c.MemberUpdate(ctx, id, secure[i:i+1])) == nil })
	}

	env := peerCertificate(t)
	all[0].restart(t, all[0].peer, env)
	all[1].restart(t, all[1].peer, env)
	all[2].restart(t, all[2].peer+","+secure[2], env)
	for _, port := range []string{all[2].peer, secure[2]} {
		want := http.StatusOK
		if port == secure[2] {
			want = http.StatusBadRequest
		}
		resp, err := harness.Web.Get(membership.WithScheme("http", port) + "/raft/probing")
		harness.Must(t, err)
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("plaintext at %s: %s", port, resp.Status)
		}
	}

	for i, m := range all {
		update(i)
		m.restart(t, secure[i], env)
	}
	list, err := all[0].dial(t, "", "").MemberList(ctx)
	harness.Must(t, err)
	for _, m := range list.Members {
		i := slices.IndexFunc(all, func(e *etcdMember) bool { return e.name == m.Name })
		if !slices.Equal(m.PeerURLs, secure[i:i+1]) {
			t.Errorf("%v, want %s", m, secure[i])
		}
	}
}

func TestProcessRefusesDiscoveryAtFirstStart(t *testing.T) {
	t.Parallel()
	m := newEtcdMember(t, "a")
	m.start(t, []*etcdMember{m}, "ETCD_DISCOVERY_SRV=example.invalid")
	m.WantFailure(2, "list the members in --initial-cluster")
}
