//go:build long

package console

import (
	"fmt"
	"net/http"
	"testing"

	"pontoon/tests/internal/harness"
)

// stopClock stops the page's clock, so that a result cannot depend on the speed of the machine.
const stopClock = "Date.now = (now => () => now)(Date.now()), true"

// editStatus passes each status of the page's member through window.edit, if that exists.
const editStatus = `{
	const direct = fetch;
	window.fetch = async (url, options) => {
		const response = await direct(url, options);
		if (!window.edit || !url.endsWith('/v1/status')) return response;
		return Response.json(edit(await response.json()));
	};
}`

// A member that has failed to respond as a learner is asked again as soon as it is a voter.
func TestConsoleJoiningMember(t *testing.T) {
	t.Parallel()
	b := fakeConsole(t, "small", 1280, 800)
	b.click("#to-cluster", "")
	b.waitForText("#verdict", "All three members are up")
	b.eval(stopClock) // the pause after a failed request never ends
	b.eval(editStatus + `
		const answer = fetch;
		window.fetch = async (url, options) => url.endsWith('member=3') && window.isLearner
			? memberError(504, {code: 'member_silent'}) : answer(url, options);
		window.edit = status => {
			window.isLearner = !window.hasJoined;
			if (isLearner) Object.assign(status.peers.find(peer => peer.id === 3), {role: 'learner', active: false});
			return status;
		};
		true`)
	b.waitForText("#problems", "Member 3 is not responding")
	b.waitForText("#verdict", "Both voters are up")
	b.eval("window.hasJoined = true")
	b.waitForText("#verdict", "All three members are up")
}

// A running learner is not counted as a voter, and is not said to be down.
func TestConsoleRunningLearner(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 1)
	b := newTab(t, 1280, 800)
	b.open(s.Procs[1].URL + "/#cluster")
	b.waitForText("#verdict", "Single-member cluster")
	s.Procs[1].Want(http.StatusCreated, "POST", "/v1/members", `{"learner":true,"peer_url":"`+s.Peer(2)+`"}`)
	s.Listed++
	s.Spawn(2, "--join").WaitReady()
	b.waitForText("#members [data-member='2']", "learner")
	b.waitForText("#verdict", "Member 1 is the only voter")
	b.click("#changes button", "Transfer leadership")
	b.waitForText("#ask", "Learners cannot lead")
	b.click("#ask button", "Close")

	s.Join(1)
	b.waitForText("#verdict", "Both voters are up")
}

// The links to other consoles follow the members, without waiting for the periodic update.
func TestConsoleLinksFollowMembers(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 3)
	b := newTab(t, 1280, 800, stopClock) // no periodic update is ever due
	b.open(s.Procs[1].URL + "/#cluster")
	b.waitForLinks(2)
	s.Procs[1].Want(http.StatusNoContent, "POST", "/4", s.Peer(4))
	b.waitForText("#members", harness.Address(s.Peer(4)))
	s.Listed++
	s.Spawn(4, "--join").WaitReady()
	b.waitForLinks(3)
	s.Procs[1].WaitForStatus(http.StatusNoContent, "DELETE", "/v1/members/4", "")
	b.waitForLinks(2)
}

// If the response to Add is lost, another attempt shows the flags of the member that was added.
func TestConsoleAddLostResponse(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 1)
	b := newTab(t, 1280, 800, `const direct = fetch;
		window.fetch = async (url, options) => {
			const response = await direct(url, options);
			if (options?.method === 'POST') throw new TypeError('Failed to fetch');
			return response;
		};`)
	b.open(s.Procs[1].URL + "/#cluster")
	b.click("#changes button", "Add a member")
	b.fill("#peer", s.Peer(2))
	b.click("#ask button", "Add")
	b.waitForText("#ask", "choose Add again")
	b.fill("#peer", s.Procs[1].URL)
	b.click("#ask button", "Add")
	b.waitForText("#ask", "This is the client URL of member 1")
	b.fill("#peer", "https://"+harness.Address(s.Peer(2)))
	b.click("#ask button", "Add")
	b.waitForText("#ask .key", fmt.Sprintf("--id 2 --join --cluster 1=%s,2=%s", s.Peer(1), s.Peer(2)))
}

// The advice about an unfinished upgrade is shown as text, and is not counted as a problem.
func TestConsoleUpgradeAdvice(t *testing.T) {
	t.Parallel()
	const advice = "Upgrade member <b>2</b>, which holds the feature level back."
	b := newTab(t, phoneWidth, phoneHeight, editStatus, "window.edit = status => ({...status, upgrade: "+quote(advice)+"})")
	b.open(consoleCluster(t, 1).Procs[1].URL + "/#cluster")
	b.waitForText("#upgrade", advice)
	b.waitForText("#health", "Healthy")
	b.checkLegible()
	b.eval("window.edit = null")
	b.waitFor("document.querySelector('#upgrade').textContent === ''")
}

// While a cluster awaits its restore, the page shows only that, with the next step. Afterward, it continues by itself.
func TestConsoleAwaitedRestore(t *testing.T) {
	t.Parallel()
	needChromium(t)
	s := harness.NewCluster(t, 1)
	member := s.Spawn(1, "--await-restore")
	member.WaitReady()
	var tabs []*tab
	for width, script := range map[int64]string{1280: "", phoneWidth: useToken("ptn_from_the_backup")} {
		b := newTab(t, width, phoneHeight, script)
		b.open(member.URL + "/#keys/k")
		b.waitForText("#awaiting", "awaits its restore")
		b.waitForText("#awaiting", "pontoon restore FILE --endpoints "+member.URL)
		b.waitForText("#awaiting", "pontoon restore --empty --endpoints "+member.URL)
		b.want("[...document.querySelectorAll('main, #source, #notice')].filter(e => e.checkVisibility()).length === 1")
		b.checkLegible()
		tabs = append(tabs, b)
	}

	const backup = `{"key":"k","value":"restored"}` + "\n" + `{"end":true,"items":1,"revision":2}` + "\n"
	s.Output("restore", harness.WriteFile(t, t.TempDir(), "backup.ndjson", backup), "--endpoints", member.URL)
	for _, b := range tabs {
		b.waitForText("#content", "restored")
		b.wantNoText("awaits its restore")
	}
}

// If the member stops, the page does not pretend that the cluster has opened.
func TestConsoleAwaitedRestoreStopped(t *testing.T) {
	t.Parallel()
	needChromium(t)
	member := harness.NewCluster(t, 1).Spawn(1, "--await-restore")
	member.WaitReady()
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	b.waitForText("#awaiting", "awaits its restore")
	member.Kill()
	b.waitForText("#awaiting", "The member is not responding")
}

// A member that is waiting for the others says so, and the page continues by itself at the same address.
func TestConsoleWaitingMember(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		needChromium(t)
		s := harness.NewCluster(t, 2)
		member := s.Spawn(1)
		member.WaitForStatus(http.StatusServiceUnavailable, "GET", "/readyz", "")
		b := newTab(t, width, 800)
		b.open(s.ClientURL(1) + "/#cluster")
		b.waitForText("#waiting", "This page continues when the member is ready")
		b.waitForText("#waiting-reason", "when it has joined a cluster")
		b.checkLegible()
		s.Start(2)
		b.waitForText("#verdict", "members are up")
		b.wantNoText("not ready yet")
	})
}
