//go:build long

package console

import (
	"net/http"
	"syscall"
	"testing"

	"pontoon/tests/internal/harness"
)

// wantNoContact checks that the cluster view claims nothing about the cluster, and offers no change.
func (b *tab) wantNoContact(verdict string) {
	b.t.Helper()
	b.waitForText("#verdict", verdict)
	b.waitForText("#health", "Unknown")
	b.wantNoText("No majority")
	b.wantNoText("start it")
	b.want("!" + find("#changes button", ""))
	b.checkLegible()
}

// If the member that serves the page is removed, the page says so, and links to the others.
func TestConsoleOwnMemberRemoved(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(*tab, *harness.Cluster){
		"in the page": func(b *tab, _ *harness.Cluster) {
			b.click("#changes button", "Remove a member")
			b.selectOption("#which", "Member 1")
			b.click("#ask button", "Remove")
		},
		"by another client": func(_ *tab, s *harness.Cluster) {
			s.Procs[2].Want(http.StatusNoContent, "DELETE", "/v1/members/1", "")
		},
		"after a failover": func(b *tab, s *harness.Cluster) {
			s.Kill(1)
			b.waitFor("/Live from member [23]/.test(document.querySelector('#source').innerText)")
			s.Procs[2].WaitForStatus(http.StatusNoContent, "DELETE", "/v1/members/1", "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := consoleCluster(t, 3)
			b := newTab(t, 1280, 800)
			b.open(s.Procs[1].URL + "/#cluster")
			b.waitForText("#health", "Healthy")
			remove(b, s)
			b.wantNoContact("Member 1 was removed")
			b.waitFor("[...document.querySelectorAll('#notice a')].map(a => a.text).sort().join() === 'member 2,member 3'")
			b.click("#notice a", "member 2")
			b.waitForText("#verdict", "Both members are up")

			s.Kill(3)
			b.waitForText("#verdict", "member 2 cannot reach the other voter")
		})
	}
}

// Without any member, the page does not know the cluster's state.
func TestConsoleAllMembersFail(t *testing.T) {
	t.Parallel()
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP} {
		t.Run(signal.String(), func(t *testing.T) {
			t.Parallel()
			s := consoleCluster(t, 3)
			s.Procs[1].Put("k", "v")
			s.Procs[1].Put("app/k", "v")
			b := newTab(t, 1280, 800)
			b.open(s.Procs[1].URL + "/#keys/k")
			b.waitForText("#content", "v")
			b.click("#to-cluster", "")
			b.waitForText("#health", "Healthy")
			for _, id := range []int{3, 2, 1} {
				s.Procs[id].Signal(signal)
			}
			b.wantNoContact("Member 1 is not responding")
			b.waitForText("#notice", "reconnect. Try member")
			b.click("#to-keys", "")
			b.waitForText("#content", "v")
			b.waitFor("!" + find("#value button", "Delete") + " && !" + find("button", "Import"))
			b.openFolder("app/")
			b.waitForText("#notice", "Folders cannot be exported or changed now")
		})
	}
}

// The effect of a removal depends on the member.
func TestConsoleRemovesLearner(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 3)
	b := newTab(t, 1280, 800)
	b.open(s.Procs[1].URL + "/#cluster")
	b.waitForText("#health", "Healthy")
	b.click("#changes button", "Remove a member")
	b.selectOption("#which", "Member 3")
	b.waitForText("#ask", "will then not survive any further failure")
	b.click("#ask button", "Cancel")

	s.Procs[1].Want(http.StatusNoContent, "POST", "/4", s.Peer(4))
	b.waitForText("#problems", "Member 4 is not responding")
	b.click("#changes button", "Remove a member")
	b.selectOption("#which", "Member 4")
	b.wantNoText("not survive")
	b.waitForText("#ask", "A learner has no vote")
}

// Adding a member tolerates spaces, and keeps the form after a refusal.
func TestConsoleAddsMemberAfterRefusal(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 1)
	b := newTab(t, 1280, 800, slowLink)
	b.open(s.Procs[1].URL + "/#cluster")
	b.waitFor("document.activeElement.id === 'cluster-view'") // so that the keyboard scrolls it
	b.click("#changes button", "Add a member")
	b.fill("#peer", s.Peer(1))
	b.click("#ask button", "Add")
	b.waitForText("#ask", "Not applied")
	b.fill("#peer", " http://127.0.0.1:1 ")
	b.click("#ask button", "Add")
	b.waitForText("#ask", "--join")
	b.wantNoText("Not applied")
}
