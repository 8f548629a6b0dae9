package etcdswap

import (
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
)

func TestInService(t *testing.T) {
	d := newEtcdFiles().write(t)
	for _, want := range []bool{true, false} {
		s, err := d.Open()
		must(t, err)
		if s.InService() != want {
			t.Errorf("with %s, InService is not %v", s.db.Path(), want)
		}
		must(t, d.LockOut())
		must(t, s.Close())
	}
}

// The member list has a to d. It wrongly shows b as a learner.
func TestInspectSnapshotFindsVoters(t *testing.T) {
	for conf, want := range map[string]string{
		`{"voters":[10,11],"learners":[12]}`: "[a b]",
		`{"voters":[10,98,99]}`:              "[a b c d]", // from before a restore
	} {
		f := newEtcdFiles()
		f.buckets["meta"]["confState"] = conf
		d := f.write(t)
		members, err := d.InspectSnapshot(d.path(database), false)
		must(t, err)
		table := membership.Table{Members: members}
		if got := fmt.Sprintf("%x", table.Voters()); got != want {
			t.Errorf("with %s, the voters are %s, want %s", conf, got, want)
		}
	}
}

// A restored member that has been removed since must not make the recorded voters look like those of a former cluster.
func TestInspectSnapshotIgnoresRemovedMember(t *testing.T) {
	f := newEtcdFiles()
	f.record.Term = new(uint64(restoredTerm))
	f.record.ConfState = &raftpb.ConfState{Voters: []uint64{0xa, 0xb, 0xe}}
	f.buckets["meta"]["confState"] = `{"voters":[10,11],"learners":[12]}`
	d := f.write(t)
	members, err := d.InspectSnapshot(d.path(database), false)
	must(t, err)
	table := membership.Table{Members: members}
	if got := fmt.Sprintf("%x", table.Voters()); got != "[a b]" {
		t.Errorf("the voters are %s, want [a b]", got)
	}
}

// All cases have --enable-v2.
func TestInspectSnapshot(t *testing.T) {
	corrupt := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 0xb, Alarm: pb.AlarmType_CORRUPT}
	for want, change := range map[string]func(*etcdFiles){
		"<nil>":                     func(*etcdFiles) {},
		"would be lost":             func(f *etcdFiles) { delete(f.buckets["meta"], "storageVersion") },
		"format of etcd 3.8.0":      func(f *etcdFiles) { f.buckets["meta"]["storageVersion"] = "3.8.0" },
		"CORRUPT alarm":             func(f *etcdFiles) { f.stored = append(f.stored, &pb.InternalRaftRequest{Alarm: corrupt}) },
		"must start with http":      func(f *etcdFiles) { f.buckets["members"]["b"] = `{"peerURLs":["unix://two:0"]}` },
		"run etcdctl member update": func(f *etcdFiles) { f.buckets["meta"]["confState"] = "{}" },
	} {
		f := newEtcdFiles()
		f.buckets["meta"]["storageVersion"] = "3.6.0"
		change(f)
		d := f.write(t)
		if _, err := d.InspectSnapshot(d.path(database), true); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
