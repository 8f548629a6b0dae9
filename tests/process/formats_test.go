//go:build long

package process

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/base/membership"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// Every later version upgrades running clusters of these commits.
var earlierBuilds = []struct {
	commit        string
	format, level int
}{
	{"0bb94313", 12, 1},
	{"1a7cc47e", 13, 1},
	{"18e0872c", 13, 2},
	{"8d0f0811", 13, 3},
}

func TestUpgradeFromEarlierFormats(t *testing.T) {
	t.Parallel()
	for _, build := range earlierBuilds {
		old := harness.BinaryOf(t, build.commit)
		tests := map[string]func(*upgrade){
			"one at a time": (*upgrade).oneAtATime,
			"all at once":   (*upgrade).allAtOnce,
		}
		if build.level == 1 { // members of later levels tell their peers the format
			tests["empty disk"] = (*upgrade).emptyDisk
			tests["missing format"] = (*upgrade).missingFormat
		} else if build.level < membership.Level {
			tests["postponed"] = (*upgrade).postponed
		}
		for name, test := range tests {
			t.Run(build.commit+"/"+name, func(t *testing.T) {
				t.Parallel()
				s := harness.NewCluster(t, 3)
				u := &upgrade{Cluster: s, format: build.format, level: build.level, old: old, current: s.Binary}
				s.Binary = old
				s.Start(1, 2, 3)
				test(u)
				u.checkUpgraded()
			})
		}
	}
}

// upgrade is a cluster that an earlier build has created.
type upgrade struct {
	*harness.Cluster
	format       int
	level        int
	old, current string // binaries
}

// restart restarts members with a binary, one at a time.
func (u *upgrade) restart(binary string, ids []int, flags ...string) {
	u.Binary = binary
	for _, id := range ids {
		u.Procs[id].Stop()
		u.Spawn(id, flags...).WaitReady()
	}
}

// etcd sends a request to etcd's API of a member, and returns the response.
func (u *upgrade) etcd(id int, path, body string) string {
	p := *u.Procs[id]
	p.URL = u.Members[id-1].EtcdURL
	return p.Want(http.StatusOK, http.MethodPost, path, body).Body
}

// oneAtATime follows the runbook under load, and goes back once before the level rises.
func (u *upgrade) oneAtATime() {
	load := u.Load(1, 2, 3)
	load.AddLibraryWriters("")
	fillArchive(u.Procs[1])
	before := u.Procs[1].Want(http.StatusOK, http.MethodGet, "/v1/kv/archived/a?history=100", "").Body

	u.restart(u.current, []int{1, 2}, "--snapshot-entries", "70")
	u.etcd(1, "/v3/lease/grant", `{"TTL":"315360000"}`) // format 12 cannot decode ten years
	fillArchive(u.Procs[1])
	u.restart(u.old, []int{1}) // reads a snapshot that this version has written
	load.WaitForWrites(100)
	u.restart(u.current, []int{3, 1})
	load.WaitForWrites(100)

	load.CheckNoFailures("the upgrade")
	load.Verify()
	_, versions, _ := strings.Cut(before, `"items":[`)
	versions, _, _ = strings.Cut(versions, "]")
	for _, p := range u.Procs {
		after := p.Want(http.StatusOK, http.MethodGet, "/v1/kv/archived/a?history=200", "").Body
		if versions == "" || !strings.Contains(after, versions[:1<<20]) {
			u.T.Errorf("%s has lost versions from before the upgrade", p.Name)
		}
	}
}

// allAtOnce upgrades a cluster after a power loss, with one member so far behind that it needs a snapshot.
func (u *upgrade) allAtOnce() {
	u.restart(u.old, []int{1, 2}, "--snapshot-entries", "30", "--catch-up-bytes", "1")
	u.Kill(3)
	fillArchive(u.Procs[1])
	u.Kill(1, 2)
	u.Binary = u.current
	u.Start(1, 2, 3)
	u.Procs[3].WaitForLog("installed a snapshot")
	u.Procs[3].Want(http.StatusOK, http.MethodGet, "/v1/kv/archived/a?revision=5", "")
}

// postponed keeps the cluster at the level of the earlier build. That build must be able to read a backup with a
// revocation, which this version restores only once the level has risen.
func (u *upgrade) postponed() {
	level := u.level
	source := harness.NewCluster(u.T, 1)
	secret := source.NewSecret()
	source.Start(1)
	root := source.Procs[1].As(source.RootToken(secret))
	root.Put("color", "blue")
	root.CreateToken("web", `{"prefix":"","access":"read"}`)
	root.Want(http.StatusNoContent, http.MethodDelete, "/v1/tokens/web", "")
	backup := filepath.Join(source.Dir, "backup.ndjson")
	source.Output("backup", backup, "--endpoints", root.URL, "--secret-file", secret)
	harness.RunTool(u.T, u.old, "verify", backup)
	restore := func(status int) string {
		const target = "/v1/kv?restore=true&allow_anonymous=true"
		return u.Procs[1].Want(status, http.MethodPost, target, harness.ReadFile(u.T, backup)).Body
	}

	u.restart(u.current, []int{1, 2, 3}, "--max-level", strconv.Itoa(level))
	if got := restore(http.StatusPreconditionFailed); !strings.Contains(got, "has not reached feature level 3") {
		u.T.Errorf("at level %d, the restore returned %s, want a refusal because of the revocation", level, got)
	}
	u.restart(u.old, []int{1})
	restore(http.StatusOK)
	u.compareData()

	u.restart(u.current, []int{1, 2, 3})
	poll.Until(u.T, "the level to rise", func() bool { return u.Procs[1].Status().Level > level })
	restore(http.StatusOK)
	wantRevocations(u.T, u.Procs[2], "web")
}

// emptyDisk replaces a member while the leader's snapshot has no history, and so looks the same in both formats.
func (u *upgrade) emptyDisk() {
	u.Procs[1].Put("color", "blue")
	u.Procs[3].Stop()
	u.DeleteData(3)
	u.Binary = u.current
	u.Spawn(3, "--replace").WantFailure(1, "start this member with that build")
	u.MemberEntry(1, 3)

	// Both ways that the message names lead into the cluster.
	u.Binary = u.old
	u.Spawn(3, "--replace").WaitReady()
	u.awaitVoter(3)
	u.restart(u.current, []int{1})
	u.Procs[3].Stop()
	u.DeleteData(3)
	u.Spawn(3, "--replace").WaitReady()
	u.awaitVoter(3)
	u.compareData()
	u.restart(u.current, []int{2})
	u.Procs[3].Get("color", "blue")
}

func (u *upgrade) awaitVoter(id int) {
	poll.Until(u.T, "the promotion of the new member", func() bool {
		return u.MemberEntry(1, int(u.Procs[id].Status().ID)).Role == api.RoleVoter
	})
}

// missingFormat follows the advice for a member whose only snapshot looks the same in both formats.
func (u *upgrade) missingFormat() {
	for range 3 { // the first checkpoint is not compared, and three entries may be the members' announcements
		u.compareData()
	}
	u.Procs[1].Stop()
	harness.Must(u.T, os.Remove(filepath.Join(u.DataDir(1), "format")))
	u.Binary = u.current
	refused := u.Spawn(1)
	refused.WantFailure(1, fmt.Sprintf("echo %d ", u.format))
	harness.RunTool(u.T, "sh", "-c", harness.Submatches(`(echo .*)`, refused.Stderr())[0])
	u.Start(1)
	u.compareData()
	u.restart(u.current, []int{2, 3})
}

// compareData writes until the members have compared their checksums, and checks that none has found a difference.
func (u *upgrade) compareData() {
	u.T.Helper()
	u.Procs[1].Put("compared", "value")
	written := u.Procs[1].Status().AppliedIndex
	poll.Until(u.T, "two checkpoints", func() bool { return u.Procs[1].Status().AppliedIndex >= written+2 })
	for _, p := range u.Procs {
		p.Get("compared", "value")
		if p.Logged("disagree") || p.Logged("differs") {
			u.T.Fatalf("%s has found different data:\n%s", p.Name, p.Stderr())
		}
	}
}

// checkUpgraded checks a cluster in which all members run the current version.
func (u *upgrade) checkUpgraded() {
	for _, p := range u.Procs {
		poll.Until(u.T, "the level to rise", func() bool { return p.Status().Level == membership.Level })
	}
	u.compareData()

	next := u.Procs[1].Status().Revision + 1
	u.etcd(1, "/v3/kv/txn", `{"success":[{"requestPut":{"key":"b3JkZXIvYg=="}},{"requestPut":{"key":"b3JkZXIvYQ=="}}]}`)
	watch := fmt.Sprintf(`{"create_request":{"key":"b3JkZXIv","range_end":"b3JkZXIw","start_revision":%d}}`, next)
	response, err := harness.Web.Post(u.Members[1].EtcdURL+"/v3/watch", "application/json", strings.NewReader(watch))
	harness.Must(u.T, err)
	defer response.Body.Close()
	for lines := bufio.NewScanner(response.Body); !strings.Contains(lines.Text(), `"events"`); {
		if !lines.Scan() {
			u.T.Fatalf("the watch has ended without events: %v", lines.Err())
		}
		if b, a, _ := strings.Cut(lines.Text(), "b3JkZXIvYg=="); a != "" && strings.Contains(b, "b3JkZXIvYQ==") {
			u.T.Errorf("got the events %s, want order/b before order/a", lines.Text())
		}
	}
	harness.Must(u.T, response.Body.Close())

	u.Procs[1].Stop()
	u.Binary = u.old
	if u.level < membership.Level {
		u.Spawn(1).WantFailure(1, "install the newer version")
	} else { // there is a way back
		u.Start(1)
		u.compareData()
		u.Procs[1].Stop()
	}
	u.Binary = u.current
	u.Start(1)
	u.compareData()
}
