//go:build long

package process

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"testing"

	"pontoon/internal/data/codec"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// A cluster is upgraded to the next version member by member, downgraded, and upgraded again, and no write fails. The
// next version is the current source with one more command, which adds a field to the snapshots. Its members write this
// command once all members support it.
func TestUpgrade(t *testing.T) {
	t.Parallel()
	before, next := harness.OldBinary(t), harness.EditedBinary(t, nextEdits...)
	s := harness.NewCluster(t, 3)
	secret := s.NewSecret() // members of both versions must accept each other's certificates
	s.HTTP = harness.WithToken(s.HTTP, s.RootToken(secret))
	s.Binary = before
	s.Start(1, 2, 3)
	compressHistory(s.Procs[1])
	st := s.Procs[1].Status() // after a write, member 1 has also applied the changes that set the new cluster's level
	l := s.Load(1, 2, 3)
	l.AddLibraryWriters(secret)
	move := func(binary string, flags ...string) {
		s.Binary = binary
		for id := 1; id <= 3; id++ {
			s.Procs[id].Stop()
			s.Spawn(id, flags...).WaitReady()
			l.WaitForWrites(20)
		}
	}
	unchanged := func() {
		for id, p := range s.Procs {
			now, err := p.TryStatus()
			if err != nil || now.Level != st.Level || p.Logged(nextWrites) {
				t.Fatalf("member %d: level %d, want %d; %v; its log:\n%s", id, now.Level, st.Level, err, p.Stderr())
			}
		}
	}
	move(next, "--max-level", strconv.Itoa(st.Level))
	unchanged()
	move(before)
	unchanged()
	move(next, "--snapshot-entries", "50")
	poll.Until(t, "the next level on all members, and a write with the new command", func() bool {
		writes := false
		for _, p := range s.Procs {
			if now, err := p.TryStatus(); err != nil || now.Level == st.Level {
				return false
			}
			writes = writes || p.Logged(nextWrites)
		}
		return writes
	})
	l.WaitForWrites(100)
	poll.Until(t, "member 1 to have only snapshots with the new field", func() bool { return hasOnlyNewSnapshots(s.DataDir(1)) })

	// From now on, the old version cannot start with this data, and reports this before it changes anything.
	s.Procs[1].Stop()
	s.Binary = before
	s.Spawn(1).WantFailure(1, fmt.Sprintf(" level %d; ", st.Level)) // the rest differs between releases
	for _, command := range [][]string{{"recover"}, {"etcd", "export", "etcd.db"}} {
		args := append(command, "--data-dir", s.DataDir(1))
		harness.Run(t, harness.Command(t.TempDir(), nil, before, args...)).WantFailure(1, "install the newer version")
	}
	s.Binary = next
	s.Start(1)
	if id := s.Procs[1].Status().ID; id != 1 {
		t.Errorf("after the attempted downgrade, member 1 has the ID %d, want it to keep its ID", id)
	}
	l.CheckNoFailures("upgrades")
	l.Verify()
	for _, p := range s.Procs {
		p.Get("leased", "value") // a member that has diverged would refuse
	}
}

// hasOnlyNewSnapshots reports whether the current source mistakes all snapshots in a data directory for corrupt ones.
func hasOnlyNewSnapshots(dir string) bool {
	disk := storage.Store{Dir: dir}
	files, err := disk.Snapshots()
	mayBeOld := func(index uint64) bool {
		_, _, err := disk.ReadSnapshot(index)
		return !errors.Is(err, codec.ErrCorrupt)
	}
	return err == nil && len(files) > 0 && !slices.ContainsFunc(files, mayBeOld)
}

// compressHistory creates a lease, and writes enough versions of a key for several compressed blocks. The checksums of
// these blocks depend on the estimates of the memory, including that for leases.
func compressHistory(p *harness.Process) {
	p.Want(http.StatusCreated, http.MethodPut, "/v1/kv/leased?ttl=1h", "value")
	value := make([]byte, 256<<10)
	for range 16 {
		_, _ = rand.Read(value) // it cannot fail
		p.Put("large", string(value))
	}
}

// nextWrites is logged by a member that writes the new command.
const nextWrites = "writes the new command"

// nextEdits turn the current source into the next version, which has another number for puts.
var nextEdits = []harness.Edit{
	{File: "../../internal/base/membership/level.go", Before: `(?m)^(const Level = \d+)$`, After: `$1 + 1`},
	{File: "../../internal/data/kv/operations.go", Before: `(?m)^var operations = .*\{$`, After: `
func init() {
	operations[99] = operations[OpPut]
	operations[99].level = newestLevel() + 1
	operations[99].execute = func(s *State, c *Command, index uint64) Result {
		s.hasNewField = true
		return operations[OpPut].execute(s, c, index)
	}
}

${0}
	99: {},`},
	{File: "../../internal/data/kv/state.go", Before: `(?m)^type State struct \{$`, After: `${0} hasNewField bool`},
	{File: "../../internal/data/kv/snapshot.go", Before: `out.encode\(partHash, hash.code\)`, After: `
	out.encode(partHash, func(c *codec.Coder) {
		hash.code(c)
		if s.hasNewField {
			c.Bool(&s.hasNewField)
		}
	})`},
	{File: "../../internal/data/kv/snapshot.go", Before: `b.hash.code\(in\)`, After: `${0}
	if rest := *in; rest.End() != nil {
		in.Bool(&s.hasNewField)
	}`},
	{File: "../../kvstore.go", Before: `(?m)^\tp := proposal.New\(c\)$`, After: `
	if c.Op == kv.OpPut && s.node.Table().Level() >= (&kv.Command{Op: 99}).Level() {
		c.Op = 99
		s.node.limited.Error("` + nextWrites + `")
	}
${0}`},
}
