//go:build long

package etcdapi

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/fairshare"
	"pontoon/internal/frontend/httpapi"
	"pontoon/internal/testing/effort"
)

// filler drives a state to its limits with valid commands. It hard-codes few of the limits; instead, it adds data until
// a command is refused.
type filler struct {
	t     *testing.T
	rand  *rand.Rand
	state *kv.State
}

// try applies a command if it is valid, and reports whether it was executed.
func (f *filler) try(c kv.Command) bool {
	c.Wall = time.Now().UnixMilli()
	if c.Validate() != nil {
		return false
	}
	return f.state.Apply(f.state.Applied()+1, &kv.Batch{Commands: []kv.Command{c}}, nil)[0].Refused == kv.NotRefused
}

func (f *filler) must(c kv.Command) {
	f.t.Helper()
	if !f.try(c) {
		f.t.Fatalf("command %d was refused: %v", c.Op, c.Validate())
	}
}

func change(c kv.AuthChange) kv.Command { return kv.Command{Op: kv.OpAuth, Auth: &c} }

// text returns a string of this size that is unique to i and needs escaping.
func (f *filler) text(i, size int) string {
	return fmt.Sprintf("%05d", i) + strings.Repeat(pick(f.rand, "<", `"`, " ", "@"), size-5)
}

// addRole adds a role with as many permissions as possible, and reports whether it has any.
func (f *filler) addRole(name string, keySize int) (hasGrants bool) {
	if !f.try(change(kv.AuthChange{Op: kv.AddRole, Role: name})) {
		return false
	}
	for i := 0; ; i++ {
		grant := kv.Grant{Prefix: f.text(2*i, keySize), End: f.text(2*i+1, keySize), Write: i%2 == 0, WriteOnly: i%4 == 0}
		if !f.try(change(kv.AuthChange{Op: kv.GrantPermission, Role: name, Grant: grant})) {
			return i > 0
		}
	}
}

func (f *filler) addUser(name string) bool {
	return f.try(change(kv.AuthChange{Op: kv.AddUser, User: name, Salt: f.text(0, 64), Bcrypt: f.text(0, 128)}))
}

// addUsers adds users and roles until their number or their total size is at the limit.
func (f *filler) addUsers(largeRoles bool) {
	f.addUser(kv.Root)
	f.must(change(kv.AuthChange{Op: kv.GrantRole, User: kv.Root, Role: kv.Root}))
	f.must(change(kv.AuthChange{Op: kv.AuthEnable}))

	user := f.text(0, kv.MaxName)
	f.addUser(user)
	f.addRole("many", 10)
	f.addRole("long", record.MaxKeySize)
	for i := range kv.MaxRoles {
		role := f.text(i, kv.MaxName)
		f.must(change(kv.AuthChange{Op: kv.AddRole, Role: role}))
		f.must(change(kv.AuthChange{Op: kv.GrantRole, User: user, Role: role}))
	}

	for i := 0; largeRoles && f.addRole(fmt.Sprint("large", i), pick(f.rand, 1000, record.MaxKeySize)); i++ {
		if i > 100 {
			f.t.Fatal("the total size of the roles has no limit")
		}
	}
	for i := 1; f.addUser(f.text(i, kv.MaxName)); i++ {
	}
}

// addKeys adds the largest entry and the extreme leases, and continues after the highest revision to which a state can
// jump.
func (f *filler) addKeys() {
	f.must(kv.Command{Op: kv.OpBumpRevision, Revision: kv.MaxRevision})
	value := bytes.Repeat([]byte{0xff}, kv.MaxValueSize+1)
	if f.try(kv.Command{Op: kv.OpPut, Key: "too large", Value: value}) {
		f.t.Fatal("the size of a value has no limit")
	}
	f.must(kv.Command{Op: kv.OpPut, Key: strings.Repeat("\x00", record.MaxKeySize), Value: value[1:]})
	for i, id := range []int64{kv.MinLeaseID, -2, 1, kv.MaxSkippedLease, kv.MaxRevision, math.MaxInt64} {
		f.must(kv.Command{Op: kv.OpGrant, Lease: id, TTL: kv.MaxTTL})
		f.must(kv.Command{Op: kv.OpPut, Key: f.text(i, 10), Lease: id})
	}
}

func export(t *testing.T, s *kv.State) []byte {
	t.Helper()
	v, err := s.View(0)
	if err != nil {
		t.Fatal(err)
	}
	var backup bytes.Buffer
	if err := backupfile.WriteExport(t.Context(), &backup, v, false); err != nil {
		t.Fatal(err)
	}
	return backup.Bytes()
}

// throughBackup returns the state of a new cluster after the restore of a verified backup.
func throughBackup(t *testing.T, s *kv.State) *kv.State {
	t.Helper()
	backup := export(t, s)
	if _, err := backupfile.Verify(bytes.NewReader(backup)); err != nil {
		t.Fatal(err)
	}

	n := serve(t)
	who := &access.Access{Tokens: n, Log: zap.NewNop()}
	registry := prometheus.NewRegistry()
	limits := frontend.Limits{
		MaxKeyBytes: 4096, MaxValueBytes: 1 << 20, MaxTxnBytes: 4 << 20, MaxInFlight: 10, MaxConns: 10,
		DefaultTimeout: time.Minute, MaxTimeout: time.Minute, Memory: fairshare.NewMemory(128 << 20),
	}
	w := httptest.NewRecorder()
	handler := httpapi.New(n, httpapi.Routes{}, limits, who, httpapi.NewMetrics(registry, who), registry, zap.NewNop())
	const target = "/v1/kv?restore=true&allow_anonymous=true" // the new cluster is open until it has the backup's users
	handler.ServeHTTP(w, httptest.NewRequest("POST", target, bytes.NewReader(backup)))
	if w.Code != 200 {
		t.Fatalf("the restore returned %d %.500s, want 200", w.Code, w.Body)
	}
	return n.State
}

// throughSnapshot returns the state of a new cluster that starts from a snapshot in etcd's format. It checks that the
// keys have kept their lease IDs.
func throughSnapshot(t *testing.T, s *kv.State) *kv.State {
	t.Helper()
	file, err := etcdsnap.New(s, false, t.Context().Err)
	if err != nil {
		t.Fatal(err)
	}
	var content bytes.Buffer
	if err := file.Write(&content); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "snapshot")
	if err := os.WriteFile(path, content.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	loaded, err := etcdsnap.Read(path, etcdsnap.Limits{NoSecret: true})
	if err != nil {
		t.Fatalf("could not read the snapshot that was just written: %.500v", err)
	}
	s.Ascend("", func(e record.Entry) bool {
		if got, _ := loaded.Get(e.Key); got.Lease != e.Lease {
			t.Errorf("lease %d became %d", e.Lease, got.Lease)
		}
		return true
	})
	return loaded
}

// describeState returns everything that both formats must keep.
func describeState(s *kv.State) map[string]any {
	all := map[string]any{"authentication": s.NeedsToken()}
	s.Ascend("", func(e record.Entry) bool {
		lease, _ := s.Lease(e.Lease)
		all["key "+e.Key] = []any{string(e.Value), lease.TTL.Round(time.Hour)} // a backup has the remaining TTL
		return true
	})
	for _, user := range s.Tokens() {
		all["user "+user.Name] = []string{user.Bcrypt, strings.Join(user.Roles, "\n")}
	}
	for _, role := range s.Roles() {
		all["role "+role], _ = s.Role(role)
	}
	return all
}

// A state with every size and counter at its limit survives both formats, and so does the result.
func TestRestoreAtTheLimits(t *testing.T) {
	effort.Sequential(t)
	for seed := range effort.Pick[uint64](2, 8) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			f := filler{t: t, rand: rand.New(rand.NewPCG(seed, 0)), state: kv.NewClusterState()}
			f.addUsers(seed%2 == 1)
			f.addKeys()
			want := describeState(f.state)

			s := throughSnapshot(t, f.state) // first, because a backup does not keep the extreme lease IDs
			steps := []func(*testing.T, *kv.State) *kv.State{throughBackup, throughSnapshot, throughBackup}
			for i, through := range steps {
				s = through(t, s)
				if got := describeState(s); !maps.EqualFunc(got, want, reflect.DeepEqual) {
					t.Fatalf("step %d: got %d items, which differ from the %d original ones", i, len(got), len(want))
				}
			}
		})
	}
}
