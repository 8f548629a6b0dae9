package join

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/membership"
	"pontoon/internal/base/wait"
	"pontoon/internal/replication/handshake"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

// A sole voter is the only voter of its cluster, which may also have learners. It elects itself without a message from
// a peer, so it would accept writes before package handshake could check its disk for a rollback. This file checks the
// disk before raft starts. Nothing is committed without the sole voter, so its log contains every committed entry. If a
// learner has committed an entry that the log lacks, the disk was rolled back. The voter then retires, instead of
// appending different entries at the indexes of the lost ones.

// LogEndPath is the path on the peer port that accepts a LogEnd, and responds with a transport.ClusterInfo.
const LogEndPath = "/pontoon/log-end"

// LogEnd is what a sole voter sends to its learners when it starts. If the voter retires, it cannot report why, so the
// learner's status must give the reason.
type LogEnd struct {
	Member uint64 `json:"member,string"`
	Last   uint64 `json:"last,string"` // index of the last entry in its log
}

// checkSoleVoter retires this member if it is the only voter, and a learner shows that it has lost data.
func (s *Starter) checkSoleVoter(ctx context.Context, loaded *storage.Loaded) error {
	table := loaded.TableAt(math.MaxUint64)
	isOnlyVoter := slices.Equal(loaded.Table().Voters(), []uint64{s.Cfg.ID})
	if !isOnlyVoter || len(table.Members) == 1 {
		return nil
	}
	skipTerms(loaded)
	return s.whileStarting(table, func() error { return s.askLearners(ctx, table, loaded.Last()) })
}

// askLearners asks until all learners have answered, but only briefly: the cluster must not depend on its learners.
func (s *Starter) askLearners(ctx context.Context, table *membership.Table, last uint64) error {
	body, err := json.Marshal(LogEnd{Member: s.Cfg.ID, Last: last})
	if err != nil {
		return err
	}
	self := transport.Config{
		ID:        types.ID(s.Cfg.ID),
		ClusterID: types.ID(table.ClusterID),
		URL:       s.Cfg.PeerURL(),
		Call:      s.Call,
	}
	brief, cancel := context.WithTimeout(ctx, peerWait)
	defer cancel()

	silent := slices.DeleteFunc(table.IDs(), func(id uint64) bool { return id == s.Cfg.ID })
	for {
		for peer := range self.PostAll(brief, s.peerURLs(table, silent), LogEndPath, body) {
			if peer.Err != nil {
				continue
			}
			if peer.Info.Committed > last {
				return s.Disk.Retire(fmt.Errorf("%w: its log ends at entry %d, but member %d has committed entry %d, "+
					"so recover the cluster from that member", handshake.ErrRolledBack, last, peer.Info.Member, peer.Info.Committed))
			}
			silent = slices.DeleteFunc(silent, func(id uint64) bool { return id == peer.Info.Member })
		}
		if len(silent) == 0 {
			return nil
		}
		if wait.Sleep(brief, pollInterval) != nil {
			s.Log.Warn("learners did not answer: serving without checking this member's log against theirs",
				zap.Uint64s("learners", silent))
			return ctx.Err()
		}
	}
}

// skipTerms advances the term by a large random number, which is always safe in Raft. A voter whose disk was rolled back
// would otherwise reuse the terms of its lost entries. A learner that has those entries could not tell them from the new
// ones, and would append the new history to the old one instead of reporting the loss.
func skipTerms(loaded *storage.Loaded) {
	const minSkip, maxSkip = 1000, 10_000
	term := loaded.Hard.GetTerm() + minSkip + rand.Uint64N(maxSkip-minSkip)
	loaded.Hard = &raftpb.HardState{Term: &term, Commit: loaded.Hard.Commit}
}

// peerURLs returns a URL for each of these members of table.
func (s *Starter) peerURLs(table *membership.Table, ids []uint64) (urls []string) {
	for _, id := range ids {
		member, _ := table.Get(id)
		url := member.PeerURLs[0]
		for _, listed := range s.Cfg.Cluster {
			if s.Cfg.Moved && listed.ID == id {
				url = listed.URL
			}
		}
		urls = append(urls, url)
	}
	return urls
}
