//go:build long

package console

import (
	"fmt"
	"strings"
	"testing"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// A cluster that continues with etcd's data has member IDs with 64 bits. As JavaScript numbers, those in this test
// would all be equal.
func TestConsoleLongIDs(t *testing.T) {
	t.Parallel()
	needChromium(t)
	id := func(n int) string { return fmt.Sprint(uint64(n) + 0x8e9e05c52164694d) }
	s := harness.NewCluster(t, 3)
	var cluster []string
	for _, n := range s.IDs() {
		cluster = append(cluster, id(n)+"="+s.Peer(n))
	}
	for _, n := range s.IDs() {
		s.Spawn(n, "--id", id(n), "--cluster", strings.Join(cluster, ","))
	}
	s.WaitReady(s.IDs()...)
	status, err := s.Procs[2].TryStatus()
	harness.Must(t, err)
	next := id(1)
	if fmt.Sprint(status.Leader) == next {
		next = id(3)
	}

	b := newTab(t, 1280, 800)
	waitForRows := func(ids ...string) {
		t.Helper()
		b.waitFor("[...document.querySelectorAll('#members th b')].map(e => e.innerText).join() === " +
			quote(strings.Join(ids, ",")))
	}
	choose := func(id string) {
		t.Helper()
		b.waitFor("(document.querySelector('#which').value = " + quote(id) + ")")
	}
	b.open(s.Procs[2].URL + "/#cluster")
	b.waitForText("#verdict", fmt.Sprintf("All three members are up; member %d is the leader", status.Leader))
	b.waitForText("#health", "Healthy")
	waitForRows(id(1), id(2), id(3))

	b.click("#changes button", "Transfer leadership")
	choose(next)
	b.click("#ask button", "Transfer")
	b.waitForText("#members .leader", next)
	b.waitForText("#election .ballot", "Member "+next)
	b.waitFor("[...document.querySelectorAll('#members th, .boxes span')].every(e => e.scrollWidth <= e.clientWidth)")
	b.checkLegible()

	phone := newTab(t, phoneWidth, phoneHeight)
	phone.open(s.Procs[2].URL + "/#cluster")
	phone.waitForText("#election .ballot", "Member "+next)
	phone.checkLegible()

	b.click("#changes button", "Add a member")
	b.fill("#peer", s.Peer(4))
	b.click("#ask button", "Add")
	b.waitForText("#ask", "--id "+id(4)+" --join --cluster "+strings.Join(cluster, ","))
	b.click("#ask button", "Close")
	waitForRows(id(1), id(2), id(3), id(4))

	b.click("#changes button", "Remove a member")
	choose(id(4))
	b.click("#ask button", "Remove")
	waitForRows(id(1), id(2), id(3))
}

// A member with etcd's settings is shown with its name, and its row keeps the ID.
func TestConsoleNames(t *testing.T) {
	t.Parallel()
	needChromium(t)
	address := pontoontest.FreeAddress(t)
	clientURL := "http://" + pontoontest.FreeAddress(t)
	peerURL := "http://" + pontoontest.FreeAddress(t)
	member := harness.Launch(t, t.TempDir(), []string{"PONTOON_LISTEN_CLIENT=" + address}, "etcd", "--name=etcd-a",
		"--listen-client-urls="+clientURL, "--advertise-client-urls="+clientURL,
		"--listen-peer-urls="+peerURL, "--initial-advertise-peer-urls="+peerURL, "--initial-cluster=etcd-a="+peerURL)
	member.URL = "http://" + address
	member.WaitReady()

	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#cluster")
	b.waitForText("#source", "Live from member etcd-a")
	b.waitForText("#members th b", "etcd-a")
	b.waitForText("#members th small", fmt.Sprint("ID ", member.Status().ID))
	b.checkLegible()
}
