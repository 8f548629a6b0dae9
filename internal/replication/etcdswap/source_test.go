package etcdswap

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/server/v3/etcdserver/api/snap"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/replication/storage"
)

// These tests write the files with etcd's packages, so that they can be in states that a real etcd reaches only rarely.
// tests/etcd swaps real members.

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// etcdFiles describes the directory of member 0xa in cluster 0xc1. Its last snapshot is at index 10 in term 2.
type etcdFiles struct {
	stored  []*pb.InternalRaftRequest    // applied to the database
	buckets map[string]map[string]string // written to the database afterward
	entries []*raftpb.Entry              // after the snapshot; a term of zero means 2
	record  *walpb.Snapshot              // of the snapshot
}

func newEtcdFiles() *etcdFiles {
	conf := &raftpb.ConfState{Voters: []uint64{0xb, 0xa}, Learners: []uint64{0xc}}
	return &etcdFiles{
		record: &walpb.Snapshot{Index: new(uint64(10)), Term: new(uint64(2)), ConfState: conf},
		stored: []*pb.InternalRaftRequest{put("key", "stored")},
		buckets: map[string]map[string]string{
			"meta": {"consistent_index": number(10), "term": number(2)},
			"members": {
				"a": `{"id":10,"name":"one","peerURLs":["http://one:2380"],"clientURLs":["unix://one:0","http://one:2379"]}`,
				"b": `{"id":11,"name":"two","peerURLs":["http://two:2380"],"isLearner":true}`,
				"c": `{"id":12,"name":"three","peerURLs":["http://three:2380"]}`,
				"d": `{"id":13,"name":"removed","peerURLs":["http://three:2380"]}`,
			},
		},
	}
}

func number(n uint64) string { return string(binary.BigEndian.AppendUint64(nil, n)) }

func put(key, value string) *pb.InternalRaftRequest {
	return &pb.InternalRaftRequest{Put: &pb.PutRequest{Key: []byte(key), Value: []byte(value)}}
}

func as(user string, r *pb.InternalRaftRequest) *pb.InternalRaftRequest {
	r.Header = &pb.RequestHeader{Username: user, AuthRevision: 100}
	return r
}

// log appends requests to the log.
func (f *etcdFiles) log(t *testing.T, requests ...*pb.InternalRaftRequest) {
	for _, r := range requests {
		data, err := proto.Marshal(r)
		must(t, err)
		f.entries = append(f.entries, &raftpb.Entry{Data: data})
	}
}

func (f *etcdFiles) enableAuth(t *testing.T) {
	f.log(t,
		&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "root", Password: "secret"}},
		&pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}},
		&pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}})
}

func txn(put *pb.PutRequest) *pb.InternalRaftRequest {
	op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
	return &pb.InternalRaftRequest{Txn: &pb.TxnRequest{Success: []*pb.RequestOp{op}}}
}

func (f *etcdFiles) write(t *testing.T) Dir {
	t.Helper()
	d := Dir(filepath.Join(t.TempDir(), "member"))
	must(t, os.MkdirAll(d.path("snap"), 0o700))
	must(t, applyRequests(d.path(database), f.stored, version.V3_7))
	db, err := bbolt.Open(d.path(database), 0o600, &bbolt.Options{NoSync: true})
	must(t, err)
	must(t, db.Update(func(tx *bbolt.Tx) error {
		for name, records := range f.buckets {
			bucket, err := tx.CreateBucketIfNotExists([]byte(name))
			must(t, err)
			for key, value := range records {
				must(t, bucket.Put([]byte(key), []byte(value)))
			}
		}
		return nil
	}))
	must(t, db.Close())

	owner, err := proto.Marshal(&pb.Metadata{ClusterID: new(uint64(0xc1)), NodeID: new(uint64(0xa))})
	must(t, err)
	defer func(size int64) { wal.SegmentSizeBytes = size }(wal.SegmentSizeBytes)
	wal.SegmentSizeBytes = 64 << 10
	log, err := wal.Create(zap.NewNop(), d.path(logDir), owner)
	must(t, err)
	must(t, log.SaveSnapshot(f.record))
	for i, e := range f.entries {
		e.Index = new(uint64(11 + i))
		if e.Term == nil {
			e.Term = new(uint64(2))
		}
	}
	must(t, log.Save(&raftpb.HardState{Term: new(uint64(3)), Commit: new(uint64(10))}, f.entries))
	must(t, log.Close())
	return d
}

// read takes the first step of a swap, and checks that it leaves the files unchanged.
func read(t *testing.T, d Dir, limits etcdsnap.Limits) (*Source, *kv.State, error) {
	t.Helper()
	before := contents(t, d)
	defer func() {
		if !slices.Equal(contents(t, d), before) {
			t.Error("the files have changed")
		}
	}()

	s, err := d.Open()
	if err != nil {
		return nil, nil, err
	}
	defer s.Close()
	if err := s.CheckMembers(); err != nil {
		return nil, nil, err
	}
	data, err := s.Convert(d.path("scratch"), limits)
	return s, data, err
}

// contents returns the sorted checksums of all files.
func contents(t *testing.T, d Dir) (sums []string) {
	must(t, filepath.WalkDir(string(d), func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		sums = append(sums, fmt.Sprintf("%x", sha256.Sum256(content)))
		return err
	}))
	slices.Sort(sums)
	return sums
}

func summarize(s *Source, data *kv.State) string {
	text := fmt.Sprintf("term %d, index %d, revision %d:", s.Ballot.Term, s.Ballot.Index, data.Revision())
	data.Ascend("", func(e record.Entry) bool {
		text += fmt.Sprintf(" %s=%s", e.Key, e.Value)
		return true
	})
	return text
}

func TestEndOfLog(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*etcdFiles)
		want   string
	}{
		"nothing to apply": {func(*etcdFiles) {}, "term 2, index 10, revision 2: key=stored"},
		"uncommitted entries": {func(f *etcdFiles) {
			f.log(t, put("key", "logged"), put("other", "logged"))
			f.entries[1].Term = new(uint64(3))
		}, "term 3, index 12, revision 4: key=logged other=logged"},
		"entries that the database has": {func(f *etcdFiles) {
			f.log(t, put("key", "stored"), put("other", "logged"))
			f.buckets["meta"]["consistent_index"] = number(11)
		}, "term 2, index 12, revision 3: key=stored other=logged"},
		"a database that is ahead": {func(f *etcdFiles) {
			f.buckets["meta"] = map[string]string{"consistent_index": number(15), "term": number(3)}
		}, "term 3, index 15, revision 2: key=stored"},
		"entries that a snapshot has replaced": {func(f *etcdFiles) {
			f.log(t, put("key", "replaced"))
			f.entries[0].Term = new(uint64(1))
		}, "term 2, index 10, revision 2: key=stored"},
		"entries without keys": {func(f *etcdFiles) {
			f.entries = []*raftpb.Entry{{}, {Data: []byte("\x08\x01\x12\x03PUT\x1a\x0a/0/version")}}
			f.log(t, &pb.InternalRaftRequest{Authenticate: &pb.InternalAuthenticateRequest{Name: "root"}})
		}, "term 2, index 13, revision 2: key=stored"},
		"a transaction that all versions deny": {func(f *etcdFiles) {
			f.enableAuth(t)
			f.log(t, as("intruder", txn(put("key", "denied").Put)))
		}, "term 2, index 14, revision 2: key=stored"},
		"a transaction that etcd 3.7 has denied": {func(f *etcdFiles) {
			f.buckets["meta"]["storageVersion"] = "3.7.0"
			f.enableAuth(t)
			f.log(t, as("intruder", txn(&pb.PutRequest{Key: []byte("key"), PrevKv: true})))
		}, "term 2, index 14, revision 2: key=stored"},
		"requests that failed": {func(f *etcdFiles) {
			unknownLease := put("key", "leased")
			unknownLease.Put.Lease = 7
			f.log(t, unknownLease)
			f.enableAuth(t)
			f.log(t, as("intruder", put("key", "denied")), as("root", put("other", "permitted")))
		}, "term 2, index 16, revision 3: key=stored other=permitted"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newEtcdFiles()
			c.change(f)
			s, data, err := read(t, f.write(t), etcdsnap.Limits{})
			must(t, err)
			if got := summarize(s, data); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func confChange(t *testing.T, kind raftpb.ConfChangeType, id uint64) *raftpb.Entry {
	data, err := proto.Marshal(&raftpb.ConfChange{Type: &kind, NodeId: &id})
	must(t, err)
	return &raftpb.Entry{Type: new(raftpb.EntryConfChange), Data: data}
}

// The voters come from raft's configuration, and never from the member list.
func TestVoters(t *testing.T) {
	f := newEtcdFiles()
	f.buckets["meta"]["confState"] = `{"voters":[10,11,12]}` // of the cluster from which a snapshot was restored
	s, _, err := read(t, f.write(t), etcdsnap.Limits{})
	must(t, err)
	members, err := json.Marshal(s.Table.Members)
	must(t, err)
	const want = `[{"id":10,"peer_urls":["http://one:2380"],"etcd_urls":["http://one:2379"],"name":"one"},` +
		`{"id":11,"peer_urls":["http://two:2380"],"name":"two"},` +
		`{"id":12,"peer_urls":["http://three:2380"],"name":"three","learner":true}]`
	if string(members) != want || !slices.Equal(s.Ballot.Voters, []uint64{10, 11}) || s.Ballot.Member != 10 {
		t.Errorf("the members are %s, and the ballot is %+v", members, s.Ballot)
	}
	if s.Table.ClusterID == 0xc1 || !slices.Equal(s.Table.Continues, []uint64{0xc1}) {
		t.Errorf("cluster %x continues %x", s.Table.ClusterID, s.Table.Continues)
	}
}

// The snapshot record has the voters 0xa and 0xb, and the learner 0xc.
func TestVotersAfterChange(t *testing.T) {
	const formerCluster = `{"voters":[10]}`
	for name, c := range map[string]struct {
		kind       raftpb.ConfChangeType
		id         uint64
		inDatabase string
		want       []uint64
	}{
		"a promotion":          {raftpb.ConfChangeAddNode, 0xc, `{"voters":[10,11,12]}`, []uint64{0xa, 0xb, 0xc}},
		"a removal":            {raftpb.ConfChangeRemoveNode, 0xb, `{"voters":[10],"learners":[12]}`, []uint64{0xa}},
		"a rejected addition":  {raftpb.ConfChangeAddNode, 0xe, formerCluster, []uint64{0xa, 0xb}},
		"a rejected promotion": {raftpb.ConfChangeAddNode, 0xb, formerCluster, []uint64{0xa, 0xb}},
		"a rejected update":    {raftpb.ConfChangeUpdateNode, 0xb, formerCluster, []uint64{0xa, 0xb}},
		"a rejected removal":   {raftpb.ConfChangeRemoveNode, 0xe, formerCluster, []uint64{0xa, 0xb}},
	} {
		f := newEtcdFiles()
		f.entries = []*raftpb.Entry{confChange(t, c.kind, c.id)}
		f.buckets["meta"]["consistent_index"] = number(11)
		f.buckets["meta"]["confState"] = c.inDatabase
		s, _, err := read(t, f.write(t), etcdsnap.Limits{})
		must(t, err)
		if !slices.Equal(s.Ballot.Voters, c.want) {
			t.Errorf("after %s, the voters are %x", name, s.Ballot.Voters)
		}
	}
}

// etcdctl 3.4 restores a directory without voters in the log, and with those of the former cluster in the database.
func TestVotersAfterOldRestore(t *testing.T) {
	for name, c := range map[string]struct {
		inDatabase string
		inFile     []uint64 // nil means that there is no snapshot file
		want       string
	}{
		"onto more members":         {`{"voters":[10]}`, []uint64{0xa, 0xb, 0xc}, "[a b c]"},
		"a missing file":            {`{"voters":[10]}`, nil, "could not read its voters"},
		"a file without voters":     {`{"voters":[10]}`, []uint64{}, "could not read its voters"},
		"a database without voters": {"", []uint64{0xa}, "repeat the restore with etcdutl"},
	} {
		f := newEtcdFiles()
		f.record.Term = new(uint64(restoredTerm))
		f.record.ConfState = &raftpb.ConfState{} // the wal package no longer writes a record without this field
		if c.inDatabase != "" {
			f.buckets["meta"]["confState"] = c.inDatabase
		}
		d := f.write(t)
		if c.inFile != nil {
			conf := &raftpb.ConfState{Voters: c.inFile}
			metadata := &raftpb.SnapshotMetadata{Index: f.record.Index, Term: f.record.Term, ConfState: conf}
			must(t, snap.New(zap.NewNop(), d.path("snap")).SaveSnap(&raftpb.Snapshot{Metadata: metadata}))
		}

		s, _, err := read(t, d, etcdsnap.Limits{})
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%x", s.Ballot.Voters)
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: the swap finds %s, want %s", name, got, c.want)
		}
		members, err := d.InspectSnapshot(d.path(database), false)
		got = fmt.Sprintf("%x, %v", (&membership.Table{Members: members}).Voters(), err)
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: the dry run finds %s, want %s", name, got, c.want)
		}
	}
}

// etcd 3.5 can still list a member that was added and removed again.
func TestVotersWithRemovedMemberInList(t *testing.T) {
	f := newEtcdFiles()
	f.entries = []*raftpb.Entry{confChange(t, raftpb.ConfChangeAddNode, 0xd), confChange(t, raftpb.ConfChangeRemoveNode, 0xd)}
	f.buckets["meta"]["consistent_index"] = number(12)
	f.buckets["meta"]["confState"] = `{"voters":[10,11],"learners":[12]}`
	s, _, err := read(t, f.write(t), etcdsnap.Limits{})
	must(t, err)
	if !slices.Equal(s.Ballot.Voters, []uint64{0xa, 0xb}) {
		t.Errorf("the voters are %x, want [a b]", s.Ballot.Voters)
	}
}

func TestMissingLog(t *testing.T) {
	d := newEtcdFiles().write(t)
	must(t, os.RemoveAll(d.path(logDir)))
	if _, err := d.Open(); !strings.Contains(fmt.Sprint(err), "--wal-dir") {
		t.Errorf("Open returned %v, want a refusal that names --wal-dir", err)
	}
}

func TestRefusals(t *testing.T) {
	corrupt := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 0xb, Alarm: pb.AlarmType_CORRUPT}
	for want, change := range map[string]func(*etcdFiles){
		"during a membership change": func(f *etcdFiles) {
			f.entries = []*raftpb.Entry{confChange(t, raftpb.ConfChangeAddNode, 0xc)}
		},
		"does not record the voters": func(f *etcdFiles) { // etcd 3.4 has added a member after a restore
			f.entries = []*raftpb.Entry{confChange(t, raftpb.ConfChangeAddNode, 0xd)}
			f.buckets["meta"]["consistent_index"] = number(11)
			f.buckets["meta"]["confState"] = `{"voters":[10]}`
		},
		"is not in its member list": func(f *etcdFiles) {
			f.entries = []*raftpb.Entry{confChange(t, raftpb.ConfChangeRemoveNode, 0xa)}
			f.buckets["meta"]["consistent_index"] = number(11)
		},
		"only some versions of etcd permit": func(f *etcdFiles) {
			f.enableAuth(t)
			f.log(t, as("writer", txn(&pb.PutRequest{Key: []byte("key"), PrevKv: true})))
		},
		"entry 11 of its log contains an unknown request": func(f *etcdFiles) { // etcd 3.5 accepts invalid UTF-8
			f.log(t, &pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "?"}})
			f.entries[0].Data[len(f.entries[0].Data)-1] = 0xe9
		},
		"installing a snapshot":      func(f *etcdFiles) { f.buckets["meta"]["consistent_index"] = number(9) },
		"CORRUPT alarm for member b": func(f *etcdFiles) { f.log(t, &pb.InternalRaftRequest{Alarm: corrupt}) },
		"format of etcd 3.8.0":       func(f *etcdFiles) { f.buckets["meta"]["storageVersion"] = "3.8.0" },
		"member b: it is missing":    func(f *etcdFiles) { delete(f.buckets["members"], "b") },
		"must start with http":       func(f *etcdFiles) { f.buckets["members"]["b"] = `{"peerURLs":["unix://two:0"]}` },
		"unknown request":            func(f *etcdFiles) { f.entries = []*raftpb.Entry{{Data: []byte("\xf8\x7f\x01")}} },
		"damaged":                    func(f *etcdFiles) { f.buckets["meta"]["consistent_index"] = "x" },
		"give all members more memory": func(f *etcdFiles) {
			f.log(t, put("large", strings.Repeat("x", 20_000)))
		},
	} {
		f := newEtcdFiles()
		change(f)
		_, _, err := read(t, f.write(t), etcdsnap.Limits{Memory: 10_000})
		if !errors.Is(err, storage.ErrRefused) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want a refusal with %q", err, want)
		}
	}
}

// Each step may be repeated after a crash, and no step changes the contents of etcd's files.
func TestSteps(t *testing.T) {
	f := newEtcdFiles()
	f.log(t, put("key", "logged"))
	d := f.write(t)
	before := contents(t, d)
	restart := func(when string) {
		t.Helper()
		pending, err := d.Pending(false)
		if !pending || err != nil {
			t.Fatalf("%s: Pending returned %v, %v; want true", when, pending, err)
		}
		s, data, err := read(t, d, etcdsnap.Limits{})
		must(t, err)
		const want = "term 2, index 11, revision 3: key=logged"
		if got := summarize(s, data); got != want {
			t.Errorf("%s: etcd's files contain %q, want %q", when, got, want)
		}
		must(t, d.LockOut())
		if db, err := bbolt.Open(d.path(database), 0o600, nil); err == nil {
			t.Errorf("%s: etcd can open a database", when)
			must(t, db.Close())
		}
	}
	wantVote := func(want uint64) {
		t.Helper()
		if vote, err := d.Vote(); vote != want || err != nil {
			t.Errorf("the vote is %x, not %x: %v", vote, want, err)
		}
	}

	restart("at the first start")
	must(t, os.Remove(d.path(database)))
	restart("after a crash within LockOut")
	wantVote(0)
	must(t, d.RecordVote(0xfedcba9876543210))
	restart("after the vote")
	wantVote(0xfedcba9876543210)

	for range 2 {
		if pending, err := d.Pending(true); pending || err != nil {
			t.Errorf("with Pontoon's data, pending is %v: %v", pending, err)
		}
		must(t, d.Finish())
	}
	if _, err := d.Pending(false); !strings.Contains(fmt.Sprint(err), "outdated") {
		t.Errorf("after Pontoon's data was lost: %v", err)
	}
	if !slices.Equal(contents(t, d), before) {
		t.Error("etcd's files have changed")
	}
}

func TestUnclearDirectories(t *testing.T) {
	d := newEtcdFiles().write(t)
	wantRefusal := func(hasOwnData bool, want string) {
		t.Helper()
		if _, err := d.Pending(hasOwnData); !errors.Is(err, storage.ErrRefused) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want a refusal with %q", err, want)
		}
	}
	wantRefusal(true, "both etcd and Pontoon")
	must(t, os.Link(d.path(database), d.path(lockedDatabase)))
	wantRefusal(false, "two databases")
	must(t, os.RemoveAll(d.path("snap")))
	wantRefusal(false, "but not its database")
}

// The first advice for a log that cannot be read is to retry, because the member's data may be intact.
func TestUnreadableLog(t *testing.T) {
	d := newEtcdFiles().write(t)
	segment := filepath.Join(d.path(logDir), "0000000000000001-0000000000000100.wal")
	must(t, os.Symlink(segment, segment))
	_, err := d.Open()
	if text := fmt.Sprint(err); !strings.Contains(text, "symbolic links") || !strings.Contains(text, "then retry") {
		t.Errorf("Open returned %v, want the cause and the advice to retry", err)
	}
}
