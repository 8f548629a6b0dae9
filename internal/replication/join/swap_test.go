package join

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/config"
	"pontoon/internal/base/flagname"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/etcdswap"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
	"pontoon/internal/testing/poll"
)

// Package etcdswap checks that the election's rules are safe. These tests check that a starting member applies them.
// Only members whose instance IDs are in the winner's table can elect the first leader.

const (
	etcdClusterID = 0xc1
	etcdTerm      = 2
)

// swapSite is an etcd cluster with three voters. Member 1 is real, and the test sets the responses of the others.
type swapSite struct {
	t         *testing.T
	dataDir   string
	peers     []membership.ClusterEntry
	responses [4]atomic.Pointer[transport.ClusterInfo] // by member ID

	wantRefusal error // of the next attempt
}

func newSwapSite(t *testing.T) *swapSite {
	s := &swapSite{t: t, dataDir: t.TempDir()}
	s.peers = []membership.ClusterEntry{{ID: 1, URL: "http://" + freePort(t)}}
	for _, id := range []uint64{2, 3} {
		server := httptest.NewServer(serveInfo(s.responses[id].Load))
		t.Cleanup(server.Close)
		s.peers = append(s.peers, membership.ClusterEntry{ID: id, URL: server.URL})
	}
	return s
}

// writeEtcdFiles replaces etcd's files with unlocked ones whose log ends at lastIndex. It keeps Pontoon's files.
func (s *swapSite) writeEtcdFiles(lastIndex uint64) {
	t := s.t
	snapDir := filepath.Join(s.dataDir, "member", "snap")
	logDir := filepath.Join(s.dataDir, "member", "wal")
	must(t, os.RemoveAll(snapDir))
	must(t, os.RemoveAll(logDir))
	must(t, os.MkdirAll(snapDir, 0o700))

	db, err := bbolt.Open(filepath.Join(snapDir, "db"), 0o600, &bbolt.Options{NoSync: true})
	must(t, err)
	must(t, db.Update(func(tx *bbolt.Tx) error {
		for _, name := range []string{"key", "lease", "members", "meta"} {
			_, err := tx.CreateBucket([]byte(name))
			must(t, err)
		}
		for _, p := range s.peers {
			member := fmt.Appendf(nil, `{"peerURLs":[%q]}`, p.URL)
			must(t, tx.Bucket([]byte("members")).Put(fmt.Append(nil, p.ID), member))
		}
		return tx.Bucket([]byte("meta")).Put([]byte("confState"), []byte(`{"voters":[1,2,3]}`))
	}))
	must(t, db.Close())

	owner, err := proto.Marshal(&pb.Metadata{ClusterID: new(uint64(etcdClusterID)), NodeID: new(uint64(1))})
	must(t, err)
	log, err := wal.Create(zap.NewNop(), logDir, owner)
	must(t, err)
	var entries []*raftpb.Entry
	for i := range lastIndex {
		entries = append(entries, &raftpb.Entry{Term: new(uint64(etcdTerm)), Index: new(i + 1)})
	}
	must(t, log.Save(&raftpb.HardState{Term: new(uint64(etcdTerm))}, entries))
	must(t, log.Close())
}

// publish makes a member respond with a ballot. Its instance ID is 100 plus its member ID.
func (s *swapSite) publish(ballot etcdswap.Ballot) {
	ballot.Cluster = etcdClusterID
	ballot.Term = etcdTerm
	ballot.Voters = []uint64{1, 2, 3}
	info := &transport.ClusterInfo{
		Member:     ballot.Member,
		Format:     storage.CurrentFormat,
		InstanceID: 100 + ballot.Member,
		Ballot:     &ballot,
	}
	s.responses[ballot.Member].Store(info)
}

// attempt runs member 1 until it is in a cluster, and returns that cluster's table. If the member has to wait instead,
// attempt stops it, and returns what it was telling the others.
func (s *swapSite) attempt() (table *membership.Table, waiting *transport.ClusterInfo) {
	t := s.t
	url := s.peers[0].URL
	flags := []string{"etcd", "--data-dir", s.dataDir, "--listen-peer-urls", url}
	cfg, err := config.Parse(flags, []string{"PONTOON_DISK_RESERVE=0"})
	must(t, err)
	disk, err := storage.Open(cfg.DataDir, 1, flagname.Pontoon, zap.NewNop())
	must(t, err)
	defer disk.Close()

	core, logs := observer.New(zap.InfoLevel)
	m := &Starter{Cfg: &cfg, Disk: disk, Log: zap.New(core), RejectWebPages: unprotected, Renamed: func(uint64) {}}
	m.Reopen = func() error {
		l, err := net.Listen("tcp", membership.Address(url))
		m.Peers = []net.Listener{l}
		return err
	}
	defer m.closePorts()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		var err error
		_, table, err = m.Start(ctx)
		done <- err
	}()
	poll.Until(t, "the member to start or to wait", func() bool {
		if logs.FilterMessageSnippet("waiting").Len() > 0 {
			waiting, _ = m.Call.Query(ctx, url) // there is always an error, because the member has no cluster
		}
		return waiting != nil || len(done) > 0
	})
	cancel()
	err = <-done
	if s.wantRefusal != nil && !errors.Is(err, s.wantRefusal) {
		t.Errorf("the start returned %v, want %v", err, s.wantRefusal)
	} else if s.wantRefusal == nil && !errors.Is(err, context.Canceled) {
		must(t, err)
	}
	return table, waiting
}

// Members of level 1 do not say which format they would create, or could read.
func TestSwapWithAnEarlierBuild(t *testing.T) {
	for _, lockedOut := range []bool{false, true} {
		s := newSwapSite(t)
		s.writeEtcdFiles(5)
		if lockedOut {
			s.attempt()
		}
		s.publish(etcdswap.Ballot{Member: 2, Index: 4})
		s.responses[2].Load().Format = 0
		s.wantRefusal = errUnknownFormat
		s.attempt()
	}
}

func TestSwapWinnerAdmitsOnlySupporters(t *testing.T) {
	s := newSwapSite(t)
	s.writeEtcdFiles(5)
	s.publish(etcdswap.Ballot{Member: 2, Index: 4})
	s.attempt() // member 1 votes for itself before member 3 is swapped

	s.publish(etcdswap.Ballot{Member: 2, Index: 4, Vote: 1})
	s.publish(etcdswap.Ballot{Member: 3, Index: 6, Vote: 3})
	table, waiting := s.attempt()
	if table == nil {
		t.Fatalf("the member is waiting with the ballot %+v, want it to win", waiting.Ballot)
	}
	if older, _ := table.Get(2); older.InstanceID != 102 {
		t.Errorf("the member with an older log has the instance ID %d, want 102", older.InstanceID)
	}
	if newer, _ := table.Get(3); newer.InstanceID != 0 {
		t.Errorf("the member with a newer log has the instance ID %d, want none", newer.InstanceID)
	}
}

// Member 2 has won with the support of member 1, which the operator then unlocks and swaps again.
func TestSwapSupportEndsWhenLogChanges(t *testing.T) {
	for lastIndex, wantJoined := range map[uint64]bool{5: true, 6: false} {
		s := newSwapSite(t)
		s.writeEtcdFiles(5)
		_, supporter := s.attempt()
		created := membership.New("x", s.peers, map[uint64]uint64{1: supporter.InstanceID, 2: 102})
		created.Continues = []uint64{etcdClusterID}
		s.responses[2].Store(&transport.ClusterInfo{Member: 2, Format: storage.CurrentFormat, Members: created})

		s.writeEtcdFiles(lastIndex)
		table, _ := s.attempt()
		if joined := table != nil; joined != wantJoined {
			t.Errorf("the log ended at 5, and now ends at %d: joined is %v, want %v", lastIndex, joined, wantJoined)
		}
	}
}

// A member that could not reach one of its peers refuses the swap only while the operator can keep using etcd.
// Otherwise, the refusal would prolong an outage.
func TestSwapIsRefusedOnlyIfEtcdCanContinue(t *testing.T) {
	s := newSwapSite(t)
	s.peers[2].URL = "https://c:1" // member 1 has no certificate
	s.writeEtcdFiles(5)
	for _, x := range []struct {
		ownCluster uint64
		forced     bool
		lockedOut  bool
		refused    bool
	}{
		{refused: true},
		{ownCluster: 7},
		{forced: true},
		{lockedOut: true},
	} {
		cfg, err := config.Parse([]string{"etcd", "--data-dir", s.dataDir}, nil)
		must(t, err)
		cfg.ForceNewCluster = x.forced
		dir := etcdswap.Dir(cfg.EtcdDir)
		if x.lockedOut {
			must(t, dir.LockOut())
		}
		source, err := dir.Open()
		must(t, err)

		w := &swap{Starter: &Starter{Cfg: &cfg}, joiner: &Joiner{OwnCluster: x.ownCluster}, source: source}
		if err := w.checkSettings(); (err != nil) != x.refused {
			t.Errorf("%+v: the check returned %v, want a refusal: %v", x, err, x.refused)
		}
		must(t, source.Close())
	}
}
