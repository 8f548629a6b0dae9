package status

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/consensus"
)

// newReporter returns the Reporter of member 1, whose raft loop is not running. peer returns another member's status,
// or nil if it does not respond.
func newReporter(members []membership.Member, peer func(id uint64) *api.Status) *Reporter {
	r := idleReporter()
	r.o.Quota.DiskReserve = 100
	r.setMembers(members, 2)
	r.Connect(func(_ context.Context, id types.ID, path string, response any) error {
		st := peer(uint64(id))
		if st == nil {
			return errors.New("no response")
		}
		_, query, _ := strings.Cut(path, "?")
		encoded, err := json.Marshal(idleReporter().answerPoll(query, *st))
		return errors.Join(err, json.Unmarshal(encoded, response))
	})
	return r
}

// monitorVoters runs MonitorVoters for some virtual time.
func monitorVoters(r *Reporter, d time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	r.MonitorVoters(ctx)
}

func TestWhoIsOutOfSpace(t *testing.T) {
	// Each letter is a member, starting with this one: it has space (.), its disk is low (l) or full (f), it is a learner
	// with space (+) or with a full disk (F), it has never responded (-), or it stops responding after it had space (x).
	// A tilde (~) marks a voter that only the leader can reach. The leader is member 2.
	const short, long = 2500 * time.Millisecond, 32500 * time.Millisecond
	for _, tt := range []struct {
		members        string
		after          time.Duration
		put            error
		leaves, paused bool
	}{
		{"...", short, nil, false, false},
		{"l..", short, errs.MemberFull, true, false},
		{"l..", 500 * time.Millisecond, errs.MemberFull, false, false},
		{".f.", short, nil, false, false},
		{".ll", short, errs.DiskLow, false, false},
		{"ll.", short, errs.DiskLow, false, false},
		{"fll", short, errs.DiskLow, false, false},
		{"ff.", short, errs.DiskLow, false, true},
		{"fff", short, errs.DiskLow, false, true},
		{"l", short, errs.DiskLow, false, false},
		{"f", short, errs.DiskLow, false, true},
		{"l.", short, errs.DiskLow, false, false},
		{".l", short, errs.DiskLow, false, false},
		{"l...", short, errs.MemberFull, true, false},
		{"ll..", short, errs.DiskLow, false, false},
		{"ff...", short, errs.MemberFull, true, false},
		{"..fff", short, errs.DiskLow, false, true},
		{"l++", short, errs.DiskLow, false, false},
		{".FF", short, nil, false, false},
		{"F.", short, errs.MemberFull, true, false},
		{"l.-", short, errs.MemberFull, true, false},
		{"l.x", short, errs.MemberFull, true, false},
		{"l.x", long, errs.DiskLow, false, false},
		{".l-", long, errs.DiskLow, false, false},
		{"l.~", long, errs.MemberFull, true, false},
		{".l~", long, nil, false, false},
		{"..x", long, nil, false, false},
		{".xx", long, nil, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var members []membership.Member
			for i, c := range tt.members {
				members = append(members, membership.Member{ID: uint64(i + 1), Learner: c == '+' || c == 'F'})
			}
			start := time.Now()
			r := newReporter(members, func(id uint64) *api.Status {
				c := tt.members[id-1]
				silent := c == '-' || c == '~'
				stopped := c == 'x' && time.Since(start) > 0
				if silent || stopped {
					return nil
				}
				return &api.Status{
					Shortage: map[byte]api.Shortage{'l': "disk_low", 'f': "disk_full", 'F': "disk_full"}[c],
					Peers:    []api.Peer{{ID: 1, Active: true}, {ID: 3, Active: strings.HasSuffix(tt.members, "~")}},
				}
			})
			r.o.Quota.SetDisk(map[byte]int64{'.': 100, 'l': 50}[tt.members[0]])
			monitorVoters(r, tt.after)
			paused := r.o.Health.Load().LeasesPaused
			put, leaves := r.o.Quota.Check(&kv.Command{Op: kv.OpPut}), r.fullPolls.Load() >= minFullPolls
			if !errors.Is(put, tt.put) || leaves != tt.leaves || paused != tt.paused {
				t.Errorf("%s after %v: put: %v; unavailable: %v; leases paused: %v", tt.members, tt.after, put, leaves, paused)
			}
		})
	}
}

// Voters with enough space poll rarely, and still learn within a second that a majority is out of space.
func TestVotersWithSpacePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members, start := []membership.Member{{ID: 1}, {ID: 2}}, time.Now()
		r, other, polls := newReporter(members, nil), newReporter(members, nil), [3]int{}
		other.o.Config.ID = 2
		for _, m := range []*Reporter{r, other} {
			m.o.Quota.SetDisk(100)
			m.Connect(func(_ context.Context, id types.ID, path string, response any) error {
				w := httptest.NewRecorder()
				polls[id]++
				[]*Reporter{1: r, 2: other}[id].ServePeer(w, httptest.NewRequest("GET", path, nil))
				return json.Unmarshal(w.Body.Bytes(), response)
			})
		}
		time.AfterFunc(40500*time.Millisecond, func() { other.o.Quota.SetDisk(0) })
		go monitorVoters(other, 41100*time.Millisecond)
		monitorVoters(r, 41200*time.Millisecond)
		if !r.Full() {
			t.Errorf("Full is false after %v, want true because the other voter's disk is full", time.Since(start))
		}
		if polls[2] > 13 {
			t.Errorf("the other voter was polled %d times in %v, want at most 13", polls[2], time.Since(start))
		}
	})
}

// The smallest limit among the voters applies. Zero means that a member has no limit. If a voter stops responding, the
// limit that it last reported still counts.
func TestSmallestDataLimitApplies(t *testing.T) {
	for _, tt := range []struct {
		limits [4]int64 // of this member, two other voters, and a learner
		want   int64
	}{
		{[4]int64{50, 40, 30, 10}, 30}, {[4]int64{20, 40, 30, 10}, 20}, {[4]int64{50, 0, 60, 10}, 50},
		{[4]int64{0, 40, 0, 10}, 40}, {[4]int64{0, 0, 0, 10}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			r := newReporter([]membership.Member{{ID: 1}, {ID: 2}, {ID: 3}, {ID: 4, Learner: true}}, func(id uint64) *api.Status {
				if time.Since(start) > 0 {
					return nil
				}
				return &api.Status{Sizes: api.Sizes{MaxDataBytes: tt.limits[id-1]}}
			})
			r.o.Config.MaxDataBytes = tt.limits[0]
			monitorVoters(r, time.Minute)
			if r.o.Quota.MaxData() != tt.want {
				t.Errorf("%v: the limit is %d, want %d", tt.limits, r.o.Quota.MaxData(), tt.want)
			}
		})
	}
}

// One crowded disk limits the history only if it stops writes while another member is down. A small volume always does.
func TestVotersShareTheirDiskLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers := map[uint64]*api.Status{
			2: {Sizes: api.Sizes{DiskLimitBytes: 100, VolumeLimitBytes: 700}},
			3: {Sizes: api.Sizes{DiskLimitBytes: 800, VolumeLimitBytes: 900}},
		}
		stopsAt := time.Now().Add(time.Minute)
		r := newReporter([]membership.Member{{ID: 1}, {ID: 2}, {ID: 3}}, func(id uint64) *api.Status {
			if id == 3 && time.Now().After(stopsAt) {
				return nil
			}
			return peers[id]
		})
		for i, want := range []int64{700, 700, 100} {
			if i == 2 {
				peers[2].Shortage = api.DiskLow
			}
			monitorVoters(r, 55*time.Second)
			if got, _ := r.o.Quota.MaxState(700); got != want {
				t.Errorf("the limit is %d, want %d", got, want)
			}
		}
	})
}

// A leader whose own limit is mistyped keeps the history, even while its first poll is waiting for the others.
func TestOwnLimitIsInMinority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		respond := make(chan struct{})
		r := newReporter([]membership.Member{{ID: 1}, {ID: 2}, {ID: 3}}, func(uint64) *api.Status {
			<-respond
			return &api.Status{Sizes: api.Sizes{MaxDataBytes: 400 << 20}}
		})
		r.o.Config.MaxDataBytes = 1 << 20
		r.o.Quota.SetMaxData(1 << 20)
		r.o.Quota.SetData(100 << 20)
		wantLimit := func(when string, mebibytes int64) {
			synctest.Wait()
			if got, _ := r.o.Quota.MaxState(1000 << 20); got != mebibytes<<20 {
				t.Errorf("%s the first poll, the limit is %d MiB, want %d", when, got>>20, mebibytes)
			}
		}

		go r.MonitorVoters(t.Context())
		wantLimit("during", 1000)
		close(respond)
		wantLimit("after", 500)
	})
}

// connectedLoop is a raft loop that is connected to the listed members.
type connectedLoop []uint64

func (connectedLoop) QueuedProposals() int { return 0 }

func (l connectedLoop) PeerStatuses(context.Context) (map[uint64]consensus.PeerStatus, error) {
	all := map[uint64]consensus.PeerStatus{}
	for _, id := range l {
		all[id] = consensus.PeerStatus{Alive: true}
	}
	return all, nil
}

// Member 1 reports the running voters to which it has no connection. The leader is member 2.
func TestBrokenLinks(t *testing.T) {
	const always = time.Hour
	for name, tt := range map[string]struct {
		connected     connectedLoop
		silent        []uint64      // they respond only to the first poll
		leaderReaches time.Duration // how long the leader has a connection to member 3
		learner       uint64
		want          string
	}{
		"a follower is cut off":      {connectedLoop{2}, []uint64{3}, always, 0, "no connection to member 3"},
		"the leader is cut off":      {connectedLoop{3}, []uint64{2}, always, 0, "no connection to member 2"},
		"a follower is down":         {connectedLoop{2}, []uint64{3}, 0, 0, ""},
		"the leader notices it late": {connectedLoop{2}, []uint64{3}, 15 * time.Second, 0, ""},
		"a follower is far away":     {connectedLoop{2, 3}, []uint64{3}, always, 0, ""},
		"the leader is far away":     {connectedLoop{2}, []uint64{2, 3}, always, 0, ""},
		"a learner is cut off":       {connectedLoop{2}, []uint64{3}, always, 3, ""},
		"this member is a learner":   {connectedLoop{2}, []uint64{3}, always, 1, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			var members []membership.Member
			for id := uint64(1); id <= 3; id++ {
				members = append(members, membership.Member{ID: id, Learner: id == tt.learner})
			}
			start := time.Now()
			r := newReporter(members, func(id uint64) *api.Status {
				if slices.Contains(tt.silent, id) && time.Since(start) > 0 {
					return nil
				}
				return &api.Status{Peers: []api.Peer{{ID: 3, Active: time.Since(start) < tt.leaderReaches}}}
			})
			core, logs := observer.New(zap.ErrorLevel)
			r.o.Log = logging.TrackFailures(zap.New(core))
			r.o.Loop = tt.connected
			monitorVoters(r, time.Minute)

			var got string
			for _, line := range logs.All() {
				got += fmt.Sprint(line.ContextMap()["error"])
			}
			if inStatus := len(logging.Failures(r.o.Log)) > 0; got != tt.want || inStatus != (tt.want != "") {
				t.Errorf("%s: logged %q (in the status: %v), want %q in both", name, got, inStatus, tt.want)
			}
		})
	}
}

// A member that is cut off from the leader has no leader, but learns from a third voter that the leader is running.
func TestBrokenLinkToLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := []membership.Member{{ID: 1}, {ID: 2}, {ID: 3}}
		r := newReporter(members, func(id uint64) *api.Status {
			if id == 2 {
				return nil
			}
			return &api.Status{Peers: []api.Peer{{ID: 2, Active: true}}}
		})
		r.o.Loop = connectedLoop{3}
		r.setMembers(members, 0)
		monitorVoters(r, time.Minute)
		if got := fmt.Sprint(logging.Failures(r.o.Log)); !strings.Contains(got, "no connection to member 2") {
			t.Errorf("the problems are %s, want the link to member 2", got)
		}
	})
}
