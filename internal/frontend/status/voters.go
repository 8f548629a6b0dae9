package status

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/raft/v3"

	"pontoon/api"
	"pontoon/internal/base/config"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/space"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/quota"
	"pontoon/internal/replication/consensus"
)

// This file makes the decisions that depend on the status of several voters.

const (
	// silenceLimit is how long an unresponsive voter is assumed to still have the space it last reported. It is long
	// enough for a restart.
	silenceLimit = 30 * time.Second
	// minFullPolls is the number of consecutive polls that must show that only a minority is out of space. Disks of
	// equal size fill up together, and a single poll may reach the others just before they do.
	minFullPolls = 2
	// routineSeconds is the time between polls while there is nothing to decide. The peer port would close a connection
	// that is idle for longer.
	routineSeconds = 4
)

// Queries for Path. Both return only the fields that this file uses.
const (
	routinePoll   = "routine"
	immediatePoll = "immediate" // also makes the receiver poll, if it is pausing
)

// report is the latest status of a voter.
type report struct {
	api.Status
	at     time.Time
	silent bool // the voter has not responded to the latest poll
}

// MonitorVoters asks the voters for their status once a second, and acts on the responses, until ctx ends.
//
// While all voters have enough space, each polls only every routineSeconds. This delays no rejection: each voter still
// checks itself once a second. If it is out of space, it sends an immediate poll, which makes the others poll at once.
func (r *Reporter) MonitorVoters(ctx context.Context) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()

	// Until the first poll has ended, this member's own limit must not count as that of a majority.
	r.o.Quota.SetCluster(quota.Cluster{Voters: make(space.Voters, len(r.table().Voters()))})

	var known map[uint64]report
	pause := 0 // seconds until the next poll
	for {
		query := routinePoll
		if known == nil || r.o.Quota.Shortage() != api.NoShortage {
			query = immediatePoll
		}
		votersChanged := len(known) != len(r.table().Voters())
		if query == immediatePoll || pause == 0 || votersChanged {
			known = r.pollVoters(ctx, Path+"?"+query, known)
			r.voters.Store(new(known))
			r.shareDataLimit(known)
			r.shareShortage(known)
			linksTask.Report(r.o.Log, r.checkLinks(known))
			pause = 1
			if r.mayPause(known) {
				pause = routineSeconds
			}
		}

		var alerts <-chan struct{} // nil while this member polls every second anyway
		if r.mayPause(known) {
			alerts = r.alerts
		}
		select {
		case <-ticker.C:
			pause--
		case <-alerts:
			pause = 0
			ticker.Reset(time.Second) // minFullPolls relies on the time between polls
		case <-ctx.Done():
			return
		}
	}
}

// mayPause reports whether all voters have enough space, and this member is one of them. No one polls a learner, so a
// learner would not get an immediate poll.
func (r *Reporter) mayPause(known map[uint64]report) bool {
	for voter := range maps.Values(known) {
		if voter.Shortage != api.NoShortage {
			return false
		}
	}
	_, isVoter := known[r.o.Config.ID]
	return isVoter
}

// answerPoll returns the fields of st that this file uses, with their names in JSON, or all of st if
// there is no query.
func (r *Reporter) answerPoll(query string, st api.Status) any {
	if query == "" {
		return st
	}
	if query == immediatePoll {
		wait.Signal(r.alerts)
	}
	type object = map[string]any
	var peers []object
	for _, p := range st.Peers {
		peers = append(peers, object{"id": p.ID, "active": p.Active})
	}
	return object{
		"shortage": st.Shortage,
		"peers":    peers,
		"flags":    object{config.MaxLevelFlag: st.Flags[config.MaxLevelFlag]},
		"sizes": object{
			"max_data_bytes":     st.Sizes.MaxDataBytes,
			"disk_limit_bytes":   st.Sizes.DiskLimitBytes,
			"volume_limit_bytes": st.Sizes.VolumeLimitBytes,
		},
	}
}

// pollVoters returns a report for each voter, by ID. A voter that does not respond keeps its previous report, or starts
// with an empty one.
func (r *Reporter) pollVoters(ctx context.Context, path string, before map[uint64]report) map[uint64]report {
	ids := r.table().Voters()
	reports := make([]report, len(ids))
	var all sync.WaitGroup
	for i, id := range ids {
		all.Go(func() {
			st, err := r.getStatus(ctx, id, path)
			reports[i] = report{Status: st, at: time.Now()}
			if previous, ok := before[id]; ok && err != nil {
				reports[i] = previous
			}
			reports[i].silent = err != nil
		})
	}
	all.Wait()
	known := map[uint64]report{}
	for i, id := range ids {
		known[id] = reports[i]
	}
	return known
}

// shareDataLimit applies the lowest --max-data-bytes of all voters to this member. Each member stores what any of them
// accepts, which could exceed the memory of a smaller one.
func (r *Reporter) shareDataLimit(known map[uint64]report) {
	lowest := r.o.Config.MaxDataBytes
	for voter := range maps.Values(known) {
		if limit := voter.Sizes.MaxDataBytes; limit > 0 && (lowest == 0 || limit < lowest) {
			lowest = limit
		}
	}
	r.o.Quota.SetMaxData(lowest)
}

// shareShortage decides whether the cluster is full, or only this member. Every write needs space on a majority, so the
// cluster has the worst shortage within the majority that has the most space.
//
// While the cluster's disks are full, the lease clock stops, because its advances would keep filling the log.
func (r *Reporter) shareShortage(known map[uint64]report) {
	var all []api.Shortage
	othersWithSpace := 0
	for id, voter := range known {
		if r.isDown(id, known) {
			continue
		}
		all = append(all, voter.Shortage)
		if id != r.o.Config.ID && voter.Shortage == api.NoShortage {
			othersWithSpace++
		}
	}
	slices.SortFunc(all, quota.CompareShortages)
	majority := len(known)/2 + 1
	cluster := quota.Cluster{OthersHaveSpace: othersWithSpace >= majority}
	if len(all) >= majority {
		cluster.Shortage = all[majority-1]
	}
	cluster.Voters = r.roomOfVoters(known, cluster.Shortage)
	r.o.Quota.SetCluster(cluster)
	r.updateHealth(func(h *consensus.Health) { h.LeasesPaused = cluster.Shortage == api.DiskFull })
	if cluster.OthersHaveSpace && r.o.Quota.Shortage() != api.NoShortage {
		r.fullPolls.Add(1)
	} else {
		r.fullPolls.Store(0)
	}
}

// isDown reports whether a voter is down, and not just unreachable from this member.
func (r *Reporter) isDown(id uint64, known map[uint64]report) bool {
	return time.Since(known[id].at) > silenceLimit && !known[r.Leader()].reaches(id)
}

// reaches reports whether the voter had a connection to the given member.
func (v report) reaches(id uint64) bool {
	return slices.ContainsFunc(v.Peers, func(p api.Peer) bool { return p.ID == id && p.Active })
}

var linksTask = logging.Task{
	Name:    "peer links",
	Message: "cannot connect to voters that are running; the next election may fail",
	Hint:    "check the firewalls and routes between the members",
	Grace:   20 * time.Second, // members notice a stop or a restart at different times
}

// checkLinks returns an error that names the running voters to which this voter has no connection. Followers need their
// links to each other only in an election, so nothing else would show the problem before then.
func (r *Reporter) checkLinks(known map[uint64]report) error {
	self, isVoter := known[r.o.Config.ID]
	if !isVoter {
		return nil
	}
	var broken []error
	for _, id := range slices.Sorted(maps.Keys(known)) {
		isCutOff := known[id].silent && !self.reaches(id) // polls also time out on a slow link
		if isCutOff && r.isRunning(id, known) {
			broken = append(broken, fmt.Errorf("no connection to member %d", id))
		}
	}
	return errors.Join(broken...)
}

// isRunning reports whether another voter knows that voter id is running. The leader knows best, because it expects
// responses from all members. Followers also stay connected to a process that hangs, so they count only if this
// member does not know of a leader.
func (r *Reporter) isRunning(id uint64, known map[uint64]report) bool {
	lead := r.Leader()
	for witness, v := range known {
		isTrusted := witness == lead || lead == raft.None
		if isTrusted && !v.silent && v.reaches(id) {
			return true
		}
	}
	return id == lead
}

// roomOfVoters returns how much data and history each voter has room for.
//
// A voter that is down may only be restarting. Its room therefore still counts, until the cluster rejects writes.
func (r *Reporter) roomOfVoters(known map[uint64]report, cluster api.Shortage) space.Voters {
	disksAreLow := quota.CompareShortages(cluster, api.DiskLow) >= 0
	var all space.Voters
	for id, voter := range known {
		limits := space.StateLimits{Disk: voter.Sizes.DiskLimitBytes, Volume: voter.Sizes.VolumeLimitBytes}
		switch {
		case disksAreLow && r.isDown(id, known):
			limits.Disk = 0 // it cannot be part of a majority
		case limits.Volume == 0:
			limits.Disk = space.Unlimited // it has not reported its space yet
		}
		all = append(all, space.Voter{StateLimits: limits, MaxData: voter.Sizes.MaxDataBytes})
	}
	return all
}
