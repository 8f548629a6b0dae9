package statuscmd

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/identity"
	"pontoon/internal/testing/clitest"
	"pontoon/internal/testing/fakemember"
)

func TestMain(m *testing.M) { clitest.Main(m) }

// healthySurvey has the voters 1 to 3, of which 2 is the leader, and the learner 4.
func healthySurvey() (s survey) {
	for i, role := range []string{api.RoleFollower, api.RoleLeader, api.RoleFollower, api.RoleLearner} {
		id := uint64(i + 1)
		s = append(s, memberState{
			Member: api.Member{ID: id, Role: api.RoleVoter, PeerURLs: []string{fmt.Sprintf("http://10.0.0.%d:1", id)}},
			status: api.Status{ID: id, Role: role, Leader: 2, Term: 5, Version: "v", Backups: &api.BackupStatus{}},
		})
	}
	s[3].Role = api.RoleLearner
	return s
}

func (s survey) stop(ids ...int) {
	for _, id := range ids {
		s[id-1].status = api.Status{}
		s[id-1].failure = &client.Error{Title: "Silent", Code: api.CodeMemberSilent, Status: http.StatusGatewayTimeout}
	}
}

// change calls f with the status of each of these members.
func (s survey) change(f func(*api.Status), ids ...int) {
	for _, id := range ids {
		f(&s[id-1].status)
	}
}

// serveSurvey returns the URL of a member that describes the cluster as current does. /readyz calls ready.
func serveSurvey(t *testing.T, current func() survey, ready func() bool) string {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" && !ready() {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		responder := ""
		if r.URL.Path == "/v1/status" {
			responder = "1"
		}
		var list api.MemberList
		var response any = &list
		for _, m := range current() {
			list.Members = append(list.Members, m.Member)
			if cmp.Or(r.FormValue("member"), responder) != fmt.Sprint(m.ID) {
				continue
			}
			response = m.status
			if !m.up() {
				w.WriteHeader(m.failure.Status)
				failure := *m.failure
				failure.Outcome = api.OutcomeNotApplied
				response = failure
			}
		}
		_ = json.NewEncoder(w).Encode(response) // if it fails, the client reports it
	}))
	t.Cleanup(member.Close)
	return member.URL
}

func serveFixedSurvey(t *testing.T, s survey, ready bool) string {
	return serveSurvey(t, func() survey { return s }, func() bool { return ready })
}

func runStatus(t *testing.T, endpoints string, flags ...string) (code int, stdout, stderr string) {
	return clitest.Execute(t.Context(), Command(), append([]string{"--endpoints", endpoints}, flags...)...)
}

func TestStatusVerdict(t *testing.T) {
	problem := func(s *api.Status) { s.Problems = []string{"a problem"} }
	leaderless := func(s *api.Status) { s.Leader = 0 }
	diverged := func(s *api.Status) {
		problem(s)
		s.Diverged = true
	}
	for name, x := range map[string]struct {
		change func(survey)
		code   int
		want   string // the start of the output
	}{
		"healthy": {func(survey) {}, 0, "Healthy: 4 of 4 members are up; member 2 is the leader.\n"},
		"advice": {func(s survey) {
			s.change(func(s *api.Status) { s.Backups = nil }, 1, 2, 3, 4)
			s[0].status.Version = "w"
		}, 0, "Healthy"},

		"a voter is down":   {func(s survey) { s.stop(1) }, 3, "Impaired: 3 of 4 members are up; member 2 is the leader.\n"},
		"a learner is down": {func(s survey) { s.stop(4) }, 3, "Impaired: 3 of 4"},
		"a successor":       {func(s survey) { s[0].status.ID = 9 }, 3, "Impaired: 3 of 4"},
		"one has diverged": {func(s survey) { s.change(diverged, 3) },
			3, "Impaired: 4 of 4 members are up; member 2 is the leader; member 3 has a problem.\n"},
		"all have problems": {func(s survey) { s.change(problem, 1, 2, 3) },
			3, "Impaired: 4 of 4 members are up; member 2 is the leader; members 1, 2, 3 have problems.\n"},
		"a former leader": {func(s survey) {
			s[2].status = api.Status{ID: 3, Role: api.RoleLeader, Leader: 3, Term: 4, Problems: []string{"outdated"}}
		}, 3, "Impaired: 4 of 4 members are up; member 2 is the leader"},

		"the leader has not noticed": {func(s survey) { s.stop(1, 3) }, 1, "Unavailable: 1 of 3 voters is up, which is not a majority"},
		"the leader is down":         {func(s survey) { s.stop(2) }, 1, "Unavailable: no leader has a majority"},
		"only a learner follows":     {func(s survey) { s.change(leaderless, 1, 3) }, 1, "Unavailable: no leader has a majority"},
		"nothing is committed": {func(s survey) { s[1].status.CommitStalled = true },
			1, "Unavailable: member 2 is the leader, but cannot commit"},
		"no member serves": {func(s survey) {
			s.change(diverged, 1, 2)
			s.change(func(s *api.Status) { s.Unavailable = true }, 3, 4)
		}, 1, "Unavailable: no member is serving"},
	} {
		s := healthySurvey()
		x.change(s)
		url := serveFixedSurvey(t, s, len(s.statuses()) == len(s)) // members that do not respond are really down
		code, stdout, stderr := runStatus(t, url, "--timeout", "1s")
		if code != x.code || !strings.HasPrefix(stdout, x.want) || stderr != "" {
			t.Errorf("%s: the exit code is %d, want %d, the prefix %q and an empty stderr\nstdout: %s\nstderr: %s",
				name, code, x.code, x.want, stdout, stderr)
		}

		code, stdout, _ = runStatus(t, url, "--timeout", "1s", "--json")
		word, _, _ := strings.Cut(strings.ToLower(x.want), ":")
		lines := slices.Collect(strings.Lines(stdout))
		if code != x.code || len(lines) != len(s) {
			t.Fatalf("%s: --json gives exit code %d and %d lines, want %d and %d\n%s",
				name, code, len(lines), x.code, len(s), stdout)
		}
		for i, line := range lines {
			if !strings.HasPrefix(line, `{"verdict":"`+word) || !strings.Contains(line, fmt.Sprintf(`"id":%d,`, i+1)) {
				t.Errorf("%s: the JSON line is %s, want the verdict %q and the ID %d", name, line, word, i+1)
			}
		}
	}
}

// A member that serves linearizable reads proves that a majority is up, even if it cannot reach that majority.
func TestStatusWithBrokenLinks(t *testing.T) {
	const (
		cutOff  = "Impaired: the cluster has a majority, but the responding member cannot reach member "
		stalled = "Unavailable: the cluster has a leader, but cannot commit"
	)
	stall := func(s *api.Status) { s.CommitStalled = true }
	for name, x := range map[string]struct {
		unreachable, stalled []int
		code                 int
		want                 string // the start of the output
	}{
		"reaches no voter":               {[]int{2, 3}, nil, 3, cutOff + "2 or member 3;"},
		"reaches only the leader":        {[]int{1, 3}, nil, 3, cutOff + "1 or member 3;"},
		"does not reach the leader":      {[]int{2}, nil, 3, cutOff + "2;"},
		"the leader cannot commit":       {[]int{1, 3}, []int{2}, 1, stalled},
		"a follower sees no commits":     {[]int{2, 3}, []int{1}, 1, stalled},
		"only a learner sees no commits": {[]int{1, 3}, []int{4}, 3, cutOff},
	} {
		s := healthySurvey()
		s.stop(x.unreachable...)
		s.change(stall, x.stalled...)
		code, stdout, _ := runStatus(t, serveFixedSurvey(t, s, true))
		if code != x.code || !strings.HasPrefix(stdout, x.want) || strings.Contains(stdout, "recover") {
			t.Errorf("%s: the exit code is %d, want %d, the prefix %q and no advice to recover\n%s",
				name, code, x.code, x.want, stdout)
		}
	}
}

func TestStatusNamesNextStepForDeadMember(t *testing.T) {
	s := healthySurvey()
	for _, isDown := range []bool{false, true} {
		if isDown {
			s.stop(3)
		}
		_, stdout, _ := runStatus(t, serveFixedSurvey(t, s, true))
		if strings.Contains(stdout, "Advice:  start each member that is not responding") != isDown {
			t.Errorf("the status is\n%s\nwant the advice to start a member: %t", stdout, isDown)
		}
	}
}

// A member with a TLS error is running, and the members that cannot connect to it may not be at fault.
func TestStatusWithTLSError(t *testing.T) {
	const (
		cause = "https://10.0.0.3:1: " + identity.TLSError + "invalid peer certificate"
		start = "start each member"
	)
	for name, x := range map[string]struct {
		change func(survey)
		want   string // the end of the first line
		isDown bool
	}{
		"nothing else":           {func(survey) {}, "member 2 is the leader.", false},
		"another member is down": {func(s survey) { s.stop(4) }, "member 2 is the leader.", true},
		"another problem": {func(s survey) { s[1].status.Problems = append(s[1].status.Problems, "backup failed") },
			"member 2 has a problem.", false},
	} {
		s := healthySurvey()
		s.stop(3)
		s[2].failure.Detail = "no response from " + cause
		s[2].failure.Reason = api.ReasonPeerTLS
		s[1].status.Problems = []string{"cannot connect to a peer (" + cause + ")"}
		s[1].status.PeerTLSProblems = 1
		x.change(s)
		code, stdout, _ := runStatus(t, serveFixedSurvey(t, s, true))
		if code != 3 || !strings.Contains(stdout, x.want+"\n") || !strings.Contains(stdout, identity.PeerTLSHint) {
			t.Errorf("%s: the exit code is %d, want 3, %q and the advice about TLS\n%s", name, code, x.want, stdout)
		}
		if strings.Contains(stdout, start) != x.isDown {
			t.Errorf("%s: the status is\n%s\nwant the advice to start a member: %t", name, stdout, x.isDown)
		}
	}
}

func TestStatusWaitsForElection(t *testing.T) {
	electing := healthySurvey()
	electing[1].status.Role = api.RoleCandidate
	var checks atomic.Int64
	url := serveSurvey(t, func() survey {
		if checks.Load() < 2 {
			return electing
		}
		return healthySurvey()
	}, func() bool { return checks.Add(1) >= 2 })
	if code, stdout, stderr := runStatus(t, url); code != 0 {
		t.Errorf("exit code %d\n%s%s", code, stdout, stderr)
	}
}

func TestStatusAvoidsIsolatedMember(t *testing.T) {
	isolated := healthySurvey()
	isolated.stop(2, 3, 4)
	others := healthySurvey()
	others.stop(1)
	if code, stdout, stderr := runStatus(t, serveFixedSurvey(t, isolated, false)+","+serveFixedSurvey(t, others, true)); code != 3 {
		t.Errorf("exit code %d\n%s%s", code, stdout, stderr)
	}
}

func TestStatusComparesEndpoints(t *testing.T) {
	memberOf := func(cluster string) string {
		s := healthySurvey()
		s.change(func(status *api.Status) { status.ClusterID = cluster }, 1, 2, 3, 4)
		return serveFixedSurvey(t, s, true)
	}
	failing := func(code api.Code) *httptest.Server {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fakemember.Refuse(w, code)
		}))
		server.Config.ErrorLog = log.New(io.Discard, "", 0) // the server logs clients that do not trust it
		t.Cleanup(server.Close)
		return server
	}
	rejecting := failing(api.CodeUnauthenticated)
	rejecting.Start()
	starting := failing(api.CodeNoLeader)
	starting.Start()
	untrusted := failing(api.CodeInternal)
	untrusted.StartTLS()

	first := memberOf("0a")
	for name, x := range map[string]struct {
		other string
		code  int
		want  string
	}{
		"the same cluster":    {memberOf("0a"), 0, "Healthy: 4 of 4"},
		"starting":            {starting.URL, 0, "Healthy: 4 of 4"},
		"without a table":     {memberOf(noCluster), 0, "Healthy: 4 of 4"},
		"another cluster":     {memberOf("0b"), 3, "Impaired: the endpoints belong to different clusters"},
		"another token":       {rejecting.URL, 3, "Impaired: endpoint " + rejecting.URL + " may belong to another cluster"},
		"another certificate": {untrusted.URL, 3, "Impaired: endpoint " + untrusted.URL + " may belong to another cluster"},
	} {
		if code, stdout, stderr := runStatus(t, first+","+x.other); code != x.code || !strings.HasPrefix(stdout, x.want) {
			t.Errorf("%s: exit code %d, want %d and %q:\n%s%s", name, code, x.code, x.want, stdout, stderr)
		}
	}

	const want = `{"verdict":"impaired","endpoint_problem":"the endpoints belong to different clusters`
	if _, stdout, _ := runStatus(t, first+","+memberOf("0b"), "--json"); !strings.HasPrefix(stdout, want) {
		t.Errorf("the JSON does not start with %s:\n%s", want, stdout)
	}
}

func TestStatusWithoutMembers(t *testing.T) {
	stopped := httptest.NewServer(nil)
	stopped.Close()
	for flag, want := range map[string]string{"--json=false": "Unavailable: ", "--json": `{"verdict":"unavailable",`} {
		code, stdout, stderr := runStatus(t, stopped.URL, "--timeout", "200ms", flag)
		if code != 1 || !strings.HasPrefix(stdout, want) || !strings.Contains(stderr, "check that the members are running") {
			t.Errorf("%s: exit code %d\n%s%s", flag, code, stdout, stderr)
		}
	}

	locked := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
		fakemember.Refuse(w, api.CodeUnauthenticated)
	}))
	defer locked.Close()
	if code, stdout, stderr := runStatus(t, locked.URL); code != 1 || stdout != "" {
		t.Errorf("without a token: exit code %d\n%s%s", code, stdout, stderr)
	}
}

func TestStatusWithFailedLogin(t *testing.T) {
	for failure, tt := range map[api.Code]struct{ timeout, want string }{
		api.CodeNoLeader:        {"200ms", "Unavailable: could not get the status of any member at URL.\n"},
		api.CodeUnauthenticated: {"1m", ""}, // a wrong password says nothing about the cluster
	} {
		member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
			fakemember.Refuse(w, failure)
		}))
		t.Cleanup(member.Close)
		code, stdout, stderr := runStatus(t, member.URL, "--user", "name:password", "--timeout", tt.timeout)
		if code != 1 || stdout != strings.ReplaceAll(tt.want, "URL", member.URL) {
			t.Errorf("%s: exit code %d, output %q, want %q\n%s", failure, code, stdout, tt.want, stderr)
		}
	}
}

func TestStatusUndoAndBackups(t *testing.T) {
	now := time.Date(2026, 12, 30, 9, 12, 0, 0, time.UTC)
	backups := func(local bool, oldest, latest time.Duration, keys int64) *api.BackupStatus {
		return &api.BackupStatus{Local: local, Oldest: now.Add(-oldest), Latest: api.Backup{Time: now.Add(-latest), Keys: keys}}
	}
	const day = 24 * time.Hour
	for name, x := range map[string]struct {
		since    time.Time
		revision int64
		backups  [4]*api.BackupStatus
		want     string
		advice   string // the start of the expected advice
	}{
		"new":       {revision: 1, backups: [4]*api.BackupStatus{{}}, want: "Undo:    nothing to undo yet\nBackups: none yet\n"},
		"from etcd": {revision: 2, backups: [4]*api.BackupStatus{{}}, want: "Undo:    no change has a recorded time yet\n"},
		"off": {
			since:  now.Add(time.Second),
			want:   "Undo:    every change since today 09:12:02 (0 s)\nBackups: off\n",
			advice: "backups are off",
		},
		"of several members": {
			since:   now.Add(-2 * day),
			backups: [4]*api.BackupStatus{backups(true, 10*day, time.Hour, 5), nil, backups(false, day, 41*time.Minute, 1210), {}},
			want: "Undo:    every change since 2026-12-28 09:12:01 (48 h); the oldest backup is from 2026-12-20 09:12:01\n" +
				"Backups: the latest was written 41 min ago, with 1,210 keys\n",
		},
		"newer than the history": {
			since:   now.Add(-day),
			backups: [4]*api.BackupStatus{backups(false, time.Hour, time.Hour, 5)},
			want:    "Undo:    every change since yesterday 09:12:01 (24 h)\n",
		},
		"encrypted": {
			since:   now.Add(-day),
			backups: [4]*api.BackupStatus{{Oldest: now.Add(-10 * day), Encrypted: true}},
			want:    "Undo:    every change since yesterday 09:12:01 (24 h)\n",
		},
		"local, with a wrong clock": {
			backups: [4]*api.BackupStatus{backups(true, day, -5*day, 1)},
			want:    "Backups: the latest is dated 5 days in the future, with 1 key; check the clocks\n",
			advice:  "backups are only on the same disks",
		},
	} {
		s := healthySurvey()
		s[1].status.AppliedIndex = 1 // the others are behind
		s[1].status.History.Since = x.since
		s[1].status.Revision = x.revision
		for i, b := range x.backups {
			s[i].status.Backups = b
		}
		got := s.text(s.assess(nil), now)
		_, advice, _ := strings.Cut(got, "Advice:  ")
		if !strings.Contains(got, x.want) {
			t.Errorf("%s: the status does not contain %q:\n%s", name, x.want, got)
		}
		if !strings.HasPrefix(advice, x.advice) || (advice == "") != (x.advice == "") {
			t.Errorf("%s: the advice is %q, want %q at its start, or none if that is empty", name, advice, x.advice)
		}
	}
}

func TestStatusAdvice(t *testing.T) {
	s := healthySurvey()
	s[3].Role = api.RoleVoter
	s[3].status.Version = "w"
	for i, heartbeat := range []string{"1s", "1s", "2s", "1s"} {
		s[i].status.Flags = map[string]string{"heartbeat": heartbeat}
	}
	s[3].status.Sizes = api.Sizes{DataBytes: 9 << 20, VolumeLimitBytes: 8 << 20}
	s[3].status.Backups = &api.BackupStatus{Shortened: true, ExtraPaused: "disk space is short: free some space"}
	s[1].status.History.ShortenedBy = api.DiskLow
	const want = "Advice:  member 3: --heartbeat is 2s, but 1s on member 1: set the same value\n" +
		"Advice:  member 4: the volume is too small for the data and --disk-reserve, so writes may stop: enlarge it\n" +
		"Advice:  member 4: backups were deleted or skipped for lack of disk space: " +
		"free some space, or set PONTOON_BACKUP_DIR to another disk\n" +
		"Advice:  member 4: extra backups are paused, because disk space is short: free some space\n" +
		"Advice:  the history was shortened for lack of disk space: to keep more, free some space or enlarge the volumes\n" +
		"Advice:  the members run different builds (v on member 1, 2, 3; w on member 4): finish the upgrade\n" +
		"Advice:  4 voters tolerate no more failures than 3: add or remove one\n"
	if code, stdout, _ := runStatus(t, serveFixedSurvey(t, s, true)); code != 0 || !strings.HasSuffix(stdout, want) {
		t.Errorf("exit code %d\n%s", code, stdout)
	}
}

func TestUnfinishedUpgradeAdvice(t *testing.T) {
	s := healthySurvey()
	s[2].status.Upgrade = "upgrade member 1"
	if got := s.advice(); !slices.Contains(got, "upgrade member 1") {
		t.Errorf("the advice is %q, want that of member 3", got)
	}
}

// The status has the address of each member, whether it responds or not. The lag is the distance to the highest index
// that any member knows to be committed.
func TestStatusTable(t *testing.T) {
	member := func(id uint64, role, peerURL string, status api.Status) memberState {
		status.ID = id
		status.Role = api.RoleFollower
		status.Version = "v"
		status.Level = 1
		return memberState{Member: api.Member{ID: id, Role: role, PeerURLs: []string{peerURL}}, status: status}
	}
	s := survey{
		member(1, api.RoleVoter, "https://10.0.0.1:9021",
			api.Status{Term: 8, LastTerm: 7, CommittedIndex: 95, AppliedIndex: 90, Keys: 40}),
		member(2, api.RoleVoter, "https://[fd00::2]:9021",
			api.Status{Term: 8, CommittedIndex: 100, AppliedIndex: 99, Keys: 41, LeaderPriority: 7, SyncSeconds: .02}),
		member(5, api.RoleVoter, "https://10.0.0.11:9021", api.Status{}),
		member(6, api.RoleLearner, "https://10.0.0.11:9022",
			api.Status{Term: 3, CommittedIndex: 20, AppliedIndex: 20, Problems: []string{"a", "b"}}),
	}
	s.stop(3) // the third row
	_, stdout, stderr := runStatus(t, serveFixedSurvey(t, s, true))
	_, rows, _ := strings.Cut(stdout, "\nID ")
	lines := strings.Split(rows, "\n")
	if len(lines) != len(s)+2 {
		t.Fatalf("status printed %q and %q, want a table with a row for each of %d members",
			stdout, stderr, len(s))
	}
	for i, want := range []string{
		"1 follower https://10.0.0.1:9021 10 40 v 0.0ms -",
		"2 follower https://[fd00::2]:9021 1 41 v 20.0ms -",
		"5 voter https://10.0.0.11:9021 - - - - Silent",
		"6 follower https://10.0.0.11:9022 80 0 v 0.0ms a; b",
	} {
		if got := strings.Join(strings.Fields(lines[i+1]), " "); !strings.HasPrefix(got, want) {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestMembersAreCompared(t *testing.T) {
	flag := func(name string, values ...string) (all []api.Status) {
		for _, v := range values {
			all = append(all, api.Status{Flags: map[string]string{name: v}})
		}
		return all
	}
	limits := func(used, applied int64, own ...int64) (all []api.Status) { // in MiB
		for _, n := range own {
			all = append(all, api.Status{Sizes: api.Sizes{DataBytes: used << 20, DataLimitBytes: applied << 20, MaxDataBytes: n << 20}})
		}
		return all
	}
	for name, x := range map[string]struct {
		all     []api.Status
		oneHost bool
		down    bool   // member 3
		want    string // the start of the only advice, which is for member 3
	}{
		"heartbeat":         {all: flag("heartbeat", "1s", "1s", "2s"), want: "--heartbeat is 2s, but 1s on member 1"},
		"unknown":           {all: flag("heartbeat", "1s", "1s", "2s"), down: true},
		"same ports":        {all: flag("listen-etcd", "a:1", "b:1", ":1")},
		"other port":        {all: flag("listen-etcd", ":1", ":1", ":2"), want: "--listen-etcd is set to port 2, but set to port 1"},
		"ports on one host": {all: flag("listen-etcd", ":1", ":2", ":3"), oneHost: true},
		"missing port":      {all: flag("listen-etcd", ":1", ":2", ""), oneHost: true, want: "--listen-etcd is not set, but set on"},
		"low limit":         {all: limits(1, 5, 100, 100, 5), want: "--max-data-bytes of member 3 limits all members to 5 MiB"},
		"low limit, down":   {all: limits(1, 5, 100, 100, 5), down: true, want: "--max-data-bytes of member 3 probably limits"},
		"similar limits":    {all: limits(1, 99, 100, 100, 99)},
		"similar, reached":  {all: limits(100, 99, 100, 100, 99), want: "--max-data-bytes of member 3 limits"},
		"same, reached":     {all: limits(101, 100, 100, 100, 100)},
	} {
		var s survey
		for i := range x.all {
			x.all[i].ID = uint64(i + 1)
			url := fmt.Sprintf("http://10.0.0.%d:1", i+1)
			if x.oneHost {
				url = fmt.Sprintf("http://10.0.0.1:%d", i+1)
			}
			m := api.Member{ID: uint64(i + 1), Role: api.RoleVoter, PeerURLs: []string{url}}
			s = append(s, memberState{Member: m, status: x.all[i]})
		}
		if x.down {
			s.stop(3)
		}
		s.compareFlags()
		s.findDataLimit()
		got := strings.Join(s[2].advice, "; ")
		if !strings.HasPrefix(got, x.want) || (got == "") != (x.want == "") {
			t.Errorf("%s: the advice for member 3 is %q, want %q at its start, or none if that is empty",
				name, got, x.want)
		}
		if len(s[0].advice)+len(s[1].advice) > 0 {
			t.Errorf("%s: the advice for members 1 and 2 is %q and %q, want none", name, s[0].advice, s[1].advice)
		}
	}
}

// namedSurvey returns a cluster in which member 3 is down, and member 4 has a generated name.
func namedSurvey(names ...string) survey {
	s := healthySurvey()
	for i, name := range append(names, "pontoon-4") {
		s[i].Name = name
	}
	s.stop(3)
	return s
}

func TestStatusShowsNames(t *testing.T) {
	s := namedSurvey("etcd-a", "etcd-b", "etcd-c")
	s.change(func(status *api.Status) { status.Problems = []string{"slow"} }, 1)
	s.change(func(status *api.Status) { status.Flags = map[string]string{"heartbeat": "100ms"} }, 2, 4)
	s.change(func(status *api.Status) { status.Flags = map[string]string{"heartbeat": "1s"} }, 1)
	endpoint := serveFixedSurvey(t, s, true)

	_, stdout, stderr := runStatus(t, endpoint)
	for _, want := range []string{
		`member etcd-b is the leader; member etcd-a has a problem`,
		`\nID +NAME +ROLE +PEER URL .*\n1 +etcd-a +follower.*\n.*\n3 +etcd-c +voter.*\n4 +- +learner`,
		`member etcd-a: --heartbeat-interval is 1s, but 100ms on member etcd-b`,
	} {
		if !regexp.MustCompile(want).MatchString(stdout) {
			t.Errorf("status printed:\n%s%s\nwant a match for %s", stdout, stderr, want)
		}
	}
}
