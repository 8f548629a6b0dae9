//go:build unix

package cli

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/config"
	"pontoon/internal/base/flagname"
	"pontoon/internal/base/identity"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/disktest"
	"pontoon/internal/testing/fakemember"
)

// memberFiles is the data directory of member 1, in etcd's layout. No entry in its log is known to be committed.
type memberFiles struct {
	*testing.T
	dir, export string
	disk        *storage.Store
	term, last  uint64
}

func newMemberFiles(t *testing.T, voters uint64, data *kv.State) *memberFiles {
	disktest.SmallSegments(t, 1<<16)
	m := &memberFiles{T: t, dir: t.TempDir(), export: filepath.Join(t.TempDir(), "etcd.db"), term: 1, last: 1}
	var peers []membership.ClusterEntry
	for id := uint64(1); id <= voters; id++ {
		peers = append(peers, membership.ClusterEntry{ID: id, URL: fmt.Sprint("http://127.0.0.1:", id)})
	}
	m.must(os.MkdirAll(filepath.Join(m.dir, "member", "snap"), 0o700))
	var err error
	m.disk, err = storage.Open(filepath.Join(m.dir, "member", "pontoon"), 1, flagname.Pontoon, zap.NewNop())
	m.must(err)
	m.must(m.disk.Bootstrap(1, membership.New("x", peers, nil), data))
	_, err = m.disk.Load()
	m.must(err)
	return m
}

func (m *memberFiles) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *memberFiles) add(kind raftpb.EntryType, data []byte) {
	m.last++
	e := &raftpb.Entry{Type: &kind, Term: new(m.term), Index: new(m.last), Data: data}
	m.must(m.disk.Save(&raftpb.HardState{Term: new(m.term), Commit: new(uint64(1))}, []*raftpb.Entry{e}))
}

// propose adds a batch from member 3.
func (m *memberFiles) propose(seq uint64, c kv.Command) {
	m.add(raftpb.EntryNormal, kv.AppendBatch(nil, 3, 1, seq, kv.AppendCommand(nil, &c)))
}

func (m *memberFiles) remove(id uint64) { m.change(membership.OpRemove, membership.Member{ID: id}) }

func (m *memberFiles) change(op membership.Op, member membership.Member) {
	cc, err := membership.EncodeChange(membership.TableChange{Version: membership.ChangeVersion, Op: op, Member: member})
	m.must(err)
	data, err := proto.Marshal(cc)
	m.must(err)
	m.add(raftpb.EntryConfChangeV2, data)
}

// dispute adds checksums from other members that differ from this member's.
func (m *memberFiles) dispute(members ...uint64) {
	for range 3 {
		m.add(raftpb.EntryNormal, kv.AppendChecksum(nil, kv.Checksum{Member: 2, Checkpoint: true, Index: m.last, Sum: 7}))
	}
	compared := m.last - 1
	for _, id := range members {
		m.add(raftpb.EntryNormal, kv.AppendChecksum(nil, kv.Checksum{Member: id, Index: compared, Sum: 7}))
	}
}

func (m *memberFiles) create(name string) {
	m.must(os.WriteFile(filepath.Join(m.disk.Dir, name), []byte("content of "+name), 0o600))
}

// tree describes all files and directories.
func (m *memberFiles) tree() (lines []string) {
	m.must(filepath.Walk(m.dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		content, _ := os.ReadFile(path) // a directory has none
		lines = append(lines, fmt.Sprintf("%s %v %x\n", path, info.ModTime(), sha256.Sum256(content)))
		return nil
	}))
	return lines
}

// run stops the member and runs pontoon etcd export, which must not change the directory.
func (m *memberFiles) run(arg string, wantCode int, want ...string) (output string) {
	m.Helper()
	m.must(m.disk.Close())
	before := m.tree()
	code, stdout, stderr := runCommand(m.T, "etcd", "export", "--data-dir", m.dir, arg)
	output = stdout + stderr
	if code != wantCode || slices.ContainsFunc(want, func(s string) bool { return !strings.Contains(output, s) }) {
		m.Fatalf("exit code %d, want %d and %q:\n%s", code, wantCode, want, output)
	}
	if after := m.tree(); !slices.Equal(before, after) {
		m.Fatalf("the directory has changed from\n%s\nto\n%s", before, after)
	}
	return output
}

func TestEtcdExportAppliesWholeLog(t *testing.T) {
	m := newMemberFiles(t, 4, kv.NewClusterState())
	m.propose(1, kv.Command{Op: kv.OpPut, Key: "first"})
	m.propose(2, kv.Command{Op: kv.OpPut, Key: "overwritten by the next leader"})
	m.term++
	m.last--
	m.propose(1, kv.Command{Op: kv.OpPut, Key: "first"}) // a duplicate
	m.propose(3, kv.Command{Op: kv.OpPut, Key: "second"})
	m.remove(3)
	m.propose(4, kv.Command{Op: kv.OpPut, Key: "from a removed member"})

	want := []string{"last term 2, last index 6", ": 1, 2, 4.", "at least 2 of 3", "run pontoon etcd export --data-dir DIR --dry-run"}
	m.run("--dry-run", 0, want...)
	m.run(m.export, 0, append(want, "2 keys at revision 3", "If you could not compare")...)
	s, err := etcdsnap.Read(m.export, etcdsnap.Limits{})
	m.must(err)
	if e, _ := s.Get("second"); e.ModRevision != 3 || s.Len() != 2 {
		t.Errorf("%d keys, including %+v", s.Len(), e)
	}
	m.run(m.export, 1, "already exists")
	m.run("", 1, "specify a file name")
	m.run("-", 1, "specify a file name")
}

func TestEtcdExportPrintsNewClusterToken(t *testing.T) {
	m := newMemberFiles(t, 3, kv.NewClusterState())
	token := regexp.MustCompile(`--initial-cluster-token \S+`)
	first := token.FindString(m.run(m.export, 0))
	m.must(os.Remove(m.export))
	second := token.FindString(m.run(m.export, 0))
	if first == second {
		t.Errorf("two exports printed %q and %q, want different cluster tokens", first, second)
	}
}

// Files that a starting member would delete, repair or rewrite are left unchanged.
func TestEtcdExportAfterCrash(t *testing.T) {
	m := newMemberFiles(t, 1, kv.NewClusterState())
	m.propose(1, kv.Command{Op: kv.OpPut, Key: "complete"})
	mark, err := os.ReadFile(filepath.Join(m.disk.Dir, "synced"))
	m.must(err)
	m.propose(2, kv.Command{Op: kv.OpPut, Key: "torn", Value: make([]byte, 2000)})
	m.must(m.disk.Close())
	m.must(os.WriteFile(filepath.Join(m.disk.Dir, "synced"), mark, 0o600))
	m.must(os.Truncate(disktest.Segments(t, m.disk.Dir)[0], 1024))
	m.create("snap/tmp1")
	m.create("snap/0000000000000009.snap.db")

	cfg := config.Default()
	cfg.DataDir = m.disk.Dir
	cfg.SecretFile = filepath.Join(t.TempDir(), "secret")
	_, clusterSecret, _ := runCommand(t, "secret")
	m.must(os.WriteFile(cfg.SecretFile, []byte(clusterSecret), 0o600))
	_, _, err = identity.OfMember(&cfg, zap.NewNop())
	m.must(err)

	if output := m.run("--dry-run", 0, "last index 2"); strings.Contains(output, "lost data") {
		t.Error(output)
	}
	m.run(m.export, 0, "1 key at revision 2")
}

// A cluster with a secret requires credentials even if it has never had a token.
func TestEtcdExportKeepsAuthenticationWithoutTokens(t *testing.T) {
	for _, tt := range []struct {
		name, url string
		want      bool
	}{
		{"pontoon-1", "https://127.0.0.1:9121", true},
		{"pontoon-1", "http://127.0.0.1:9121", false},
		{"etcd1", "https://127.0.0.1:9121", false},
	} {
		m := newMemberFiles(t, 3, kv.NewClusterState())
		m.change(membership.OpUpdate, membership.Member{ID: 1, Name: tt.name, ClientURL: tt.url, Level: 1})
		output := m.run(m.export, 0)
		s, err := etcdsnap.Read(m.export, etcdsnap.Limits{})
		m.must(err)
		if s.NeedsToken() != tt.want || strings.Contains(output, "authentication disabled") == tt.want {
			t.Errorf("%+v: the snapshot requires authentication: %t, and the output is\n%s", tt, s.NeedsToken(), output)
		}
	}
}

func TestEtcdExportAdvice(t *testing.T) {
	addToken := func(m *memberFiles) { m.propose(1, kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: "app"}}) }
	for _, tt := range []struct {
		name    string
		prepare func(*memberFiles)
		code    int
		want    string
	}{
		{"open", func(*memberFiles) {}, 0, "authentication disabled"},
		{"token", addToken, 0, "will not work in etcd: app"},
		{"no root", addToken, 0, "nobody will be able to administer"},
		{"no password", func(m *memberFiles) {
			m.propose(1, kv.Command{Op: kv.OpAuth, Auth: &kv.AuthChange{Op: kv.AddUser, User: kv.Root, Require: true}})
		}, 0, "client certificate in etcd: root"},
		{"no history", func(m *memberFiles) { m.propose(1, kv.Skip(1000)) }, 0, "Without the last two flags"},
		{"damaged", func(m *memberFiles) { m.create("starts") }, 0, "Without the last two flags"},
		{"retired", func(m *memberFiles) { m.create("retired") }, 0, "has lost data, so it does not count"},
		{"being removed", func(m *memberFiles) { m.remove(1) }, 0, "not a voter, so it does not count"},
		{"removed", func(m *memberFiles) { m.create("removed") }, 1, "content of removed"},
		{"suspect", func(m *memberFiles) { m.dispute(2) }, 0, "data may be wrong"},
		{"diverged", func(m *memberFiles) { m.dispute(2, 3) }, 1, "differs from the majority"},
		{"interrupted", func(m *memberFiles) { m.create("alone") }, 1, "a crash interrupted"},
		{"etcd is unlocked", func(m *memberFiles) { m.create("../snap/db") }, 1, "both etcd and Pontoon"},
		{"not swapped", func(m *memberFiles) {
			for _, name := range []string{"starts", "wal", "synced"} { // the swap creates them when it completes
				m.must(os.RemoveAll(filepath.Join(m.disk.Dir, name)))
			}
		}, 1, "only etcd's data"},
		{"deleted file", func(m *memberFiles) {
			m.must(os.Remove(filepath.Join(m.disk.Dir, "starts")))
		}, 0, "has lost data, so it does not count"},
		{"unreadable", func(m *memberFiles) {
			starts := filepath.Join(m.disk.Dir, "starts")
			m.must(errors.Join(os.Remove(starts), os.Symlink("starts", starts)))
		}, 1, "could not read the data directory"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := newMemberFiles(t, 3, kv.NewClusterState())
			tt.prepare(m)
			m.run(m.export, tt.code, tt.want)
		})
	}
	newMemberFiles(t, 3, nil).run("--dry-run", 1, "has not received any data")
}

func TestWriteNewFile(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "file")
	if err := writeNewFile(name, func(io.Writer) error { return io.ErrShortWrite }); !errors.Is(err, io.ErrShortWrite) {
		t.Errorf("a failed write returned %v, want %v", err, io.ErrShortWrite)
	}

	for i, content := range []string{"old", "new and longer"} {
		err := writeNewFile(name, func(w io.Writer) error {
			_, err := io.WriteString(w, content)
			return err
		})
		if (err == nil) != (i == 0) {
			t.Errorf("writing %q returned %v, want only the first write to succeed", content, err)
		}
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) != 1 {
		t.Errorf("the directory contains %v with error %v, want one file and no temporary files", files, err)
	}
	info, err := os.Stat(name)
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode() != 0o600 || info.Size() != 3 {
		t.Errorf("the file has mode %v and %d bytes, want -rw------- and the 3 bytes of the first write",
			info.Mode(), info.Size())
	}
}

func TestRecoverWarnsOfLearners(t *testing.T) {
	m := newMemberFiles(t, 3, kv.NewClusterState())
	m.change(membership.OpAdd, membership.Member{ID: 4, PeerURLs: []string{"http://127.0.0.1:4"}, Learner: true})
	m.must(m.disk.Close())
	code, _, stderr := runCommand(t, "recover", "--data-dir", m.dir, "--yes")
	const want = "pontoon members add --learner http://127.0.0.1:4"
	if code != 0 || !strings.Contains(stderr, want) || strings.Count(stderr, "--learner") != 1 {
		t.Errorf("exit code %d and %q, want 0 and one warning with %q", code, stderr, want)
	}
}

// A path that cannot be examined may be a device or a valid backup, so no command replaces it.
func TestUnreadablePathIsKept(t *testing.T) {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") }))
	defer member.Close()
	dir := t.TempDir()
	_, secret, _ := runCommand(t, "secret")
	secretFile, loop := filepath.Join(dir, "secret"), filepath.Join(dir, "LOCK")
	if err := errors.Join(os.WriteFile(secretFile, []byte(secret), 0o600), os.Symlink(loop, loop)); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"backup", loop, "--endpoints", member.URL},
		{"ca", "issue", "web", loop, "--secret-file", secretFile},
		{"verify", loop},
		{"recover", "--data-dir", dir, "--yes"},
	} {
		if code, _, stderr := runCommand(t, args...); code == 0 || !strings.Contains(stderr, "symbolic links") {
			t.Errorf("%s: exit code %d and %q, want a failure with the cause", args[0], code, stderr)
		}
	}
	if err := becomeOwner(dir); os.Geteuid() == 0 && err == nil {
		t.Error("becomeOwner returned no error, want the cause; root would create files that the member cannot open")
	}
}
