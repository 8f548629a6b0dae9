//go:build long && linux

package stress

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/apps"
	"pontoon/tests/internal/harness"
)

var (
	inUseDuration = flag.Duration("inuse.duration", time.Minute, "TestClusterInUse: how long the applications run")
	inUseMemory   = flag.Int64("inuse.memory", 512, "TestClusterInUse: the memory of each member, in `MiB`")
	inUseFill     = flag.Int64("inuse.fill", 98, "TestClusterInUse: the data, in `percent` of the sizing guide's limit")
)

const (
	inUseRewriteEvery = 2 * time.Minute
	inUseMinRewrites  = 1 // short runs write faster to reach this
	inUseRestarts     = 4 // one per member, plus the replacement
)

// guideSizes returns how much data the sizing guide allows in this memory, and the disk that it recommends for that.
func guideSizes(memoryBytes int64) (dataBytes, diskBytes int64) {
	dataBytes = memoryBytes * 2 / 5
	return dataBytes, 6*dataBytes + 512<<20
}

// A cluster with default settings, and with as much data as the sizing guide allows, keeps serving its applications
// during maintenance, and while an operator undoes mistakes. No member may run out of space, and no job may fail or get
// a wrong result. See docs/contributing/testing.md.
func TestClusterInUse(t *testing.T) {
	dataBytes, diskBytes := guideSizes(*inUseMemory << 20)
	s := startInUseCluster(t, *inUseMemory<<20, diskBytes)
	s.createFolder(routesFolder, routeCount)
	s.createFolder(settingsFolder, settingCount)
	s.fill(dataBytes * *inUseFill / 100)

	// The number of rewrites, not the clock, determines when each step is due. So a slow machine takes longer, but does
	// the same work.
	rewrites := max(inUseMinRewrites, float64(*inUseDuration)/float64(inUseRewriteEvery))
	s.apps.Start(apps.Options{
		RewriteEvery: time.Duration(float64(*inUseDuration) / rewrites),
		LeaseTTL:     2 * poll.Timeout,
	})
	phase := rewrites / (inUseRestarts + 1)
	for _, id := range s.IDs() {
		s.maintain(phase)
		s.restart(id)
	}
	s.maintain(phase)
	s.undoDeletedFolder()
	s.undoWrongSettings()
	s.replace(1)
	s.maintain(phase)

	s.waitForBackups()
	s.apps.Finish()
	s.checkMembers()
	for _, id := range s.IDs() {
		s.stop(id)
	}
	announce(t, fmt.Sprint("the applications ", s.apps))
	if got := s.apps.Rewrites(); got < rewrites {
		t.Errorf("the data was rewritten %.1f times, want at least %.1f", got, rewrites)
	}
}

// inUseCluster has three members that run under the name etcd, each with a memory limit and a volume of its own.
type inUseCluster struct {
	*smallDiskCluster
	limits map[int]string // the results of limitMemory, by member
	apps   *apps.Apps
	rounds int     // of maintenance jobs so far
	due    float64 // the number of rewrites that the latest round has waited for
}

func startInUseCluster(t *testing.T, memoryBytes, diskBytes int64) *inUseCluster {
	s := &inUseCluster{smallDiskCluster: newClusterOnDisks(t, 3, diskBytes), limits: map[int]string{}}
	harness.Must(t, os.Symlink(s.Binary, filepath.Join(s.Dir, "etcd")))
	var endpoints []string
	for _, id := range s.IDs() {
		s.limits[id] = limitMemory(t, memoryBytes)
		s.boot(id, "new")
		endpoints = append(endpoints, s.endpoint(id))
	}
	s.WaitReady(s.IDs()...)
	s.apps = apps.New(t, endpoints)
	return s
}

func (s *inUseCluster) endpoint(id int) string { return s.Members[id-1].EtcdURL }

// boot starts a member. Apart from its addresses, only the schedule of its backups differs from the defaults.
func (s *inUseCluster) boot(id int, clusterState string) *harness.Process {
	var peers []string
	for _, peer := range s.IDs() {
		peers = append(peers, fmt.Sprintf("m%d=%s", peer, s.Peer(peer)))
	}
	env := []string{
		"PONTOON_LISTEN_CLIENT=" + harness.Address(s.ClientURL(id)),
		"PONTOON_BACKUP_EVERY=" + inUseBackupEvery().String(),
	}
	return s.Run(id, harness.Command(s.Dir, env, "sh", "-c", s.limits[id], "sh", "./etcd",
		"--name", fmt.Sprint("m", id),
		"--data-dir", s.DataDir(id),
		"--listen-client-urls", s.endpoint(id),
		"--advertise-client-urls", s.endpoint(id),
		"--listen-peer-urls", s.Peer(id),
		"--initial-advertise-peer-urls", s.Peer(id),
		"--initial-cluster", strings.Join(peers, ","),
		"--initial-cluster-state", clusterState))
}

// inUseBackupEvery returns the time between scheduled backups. A long run writes more of them than fit on a volume.
func inUseBackupEvery() time.Duration { return max(20*time.Second, *inUseDuration/12) }

// fill adds objects until the members report this much data.
func (s *inUseCluster) fill(dataBytes int64) {
	used := int64(0)
	for used < dataBytes {
		missing := int((dataBytes - used) / apps.ObjectBytes)
		s.apps.AddObjects(missing/2 + 1) // an object uses more memory than its value
		for _, p := range s.Procs {
			used = max(used, p.Status().Sizes.DataBytes) // some members may be lagging
		}
	}
	announce(s.T, fmt.Sprintf("the data uses %d of %d MiB", used>>20, *inUseMemory))
}

// maintain lets the applications rewrite the data this many times, and runs the usual jobs at least once per rewrite.
func (s *inUseCluster) maintain(rewrites float64) {
	for end := s.due + rewrites; s.due < end; s.rounds++ {
		s.due = min(s.due+1, end)
		for s.apps.Rewrites() < s.due {
			s.checkMembers()
			s.apps.WaitForProgress()
		}
		id := s.rounds%s.Listed + 1
		announce(s.T, fmt.Sprintf("compact, defragment and save member %d after %.1f rewrites", id, s.apps.Rewrites()))
		if s.rounds%2 == 0 {
			s.apps.Compact()
		} else {
			s.apps.Compact(clientv3.WithCompactPhysical())
		}
		s.apps.Defragment(s.endpoint(id))
		s.apps.SaveSnapshot(s.endpoint(id))
	}
}

func (s *inUseCluster) restart(id int) {
	announce(s.T, fmt.Sprint("restart member ", id))
	s.stop(id)
	s.apps.WaitForProgress()
	s.boot(id, "existing").WaitReady()
}

// replace replaces a member with a new one, which has the same addresses and an empty volume.
func (s *inUseCluster) replace(id int) {
	announce(s.T, fmt.Sprint("replace member ", id))
	old := s.Procs[id].Status().ID
	s.stop(id)
	s.changeMembers(rpctypes.ErrMemberNotFound, func(ctx context.Context) error {
		_, err := s.apps.Client.MemberRemove(ctx, old)
		return err
	})
	harness.Must(s.T, os.RemoveAll(filepath.Join(s.disks.Root, s.DataDir(id), "member")))
	s.changeMembers(rpctypes.ErrPeerURLExist, func(ctx context.Context) error {
		_, err := s.apps.Client.MemberAdd(ctx, []string{s.Peer(id)})
		return err
	})
	s.boot(id, "existing").WaitReady()
}

// changeMembers repeats a membership change until it succeeds, or returns alreadyDone because an earlier attempt
// succeeded.
func (s *inUseCluster) changeMembers(alreadyDone error, change func(context.Context) error) {
	ctx, cancel := context.WithTimeout(s.T.Context(), poll.Timeout)
	defer cancel()
	poll.Until(s.T, "the membership change", func() bool {
		err := change(ctx)
		if err != nil {
			s.T.Logf("  the membership change returned: %v", err)
		}
		return err == nil || errors.Is(err, alreadyDone)
	})
}

// waitForBackups waits until each member has completed a scheduled backup that began within the last two intervals.
func (s *inUseCluster) waitForBackups() {
	since := time.Now().Add(-2 * inUseBackupEvery())
	for _, p := range s.Procs {
		poll.Within(s.T, inUseBackupEvery()+2*poll.Timeout, "a recent backup of "+p.Name, func() bool {
			s.checkMembers()
			return p.Metric("pontoon_backup_timestamp_seconds") >= float64(since.Unix())
		})
	}
}

// stop stops a member, and checks for failures that would no longer be visible after a restart.
func (s *inUseCluster) stop(id int) {
	p := s.Procs[id]
	s.checkRunning(p)
	if n := p.Metric("pontoon_backup_failures_total"); n > 0 {
		logged := harness.Submatches(`(.*backup failed.*)`, p.Stderr())
		s.T.Fatalf("%s: %v scheduled backups failed: %s", p.Name, n, logged)
	}
	p.Stop()
	s.checkSpace(p)
}

func (s *inUseCluster) checkMembers() {
	for _, p := range s.Procs {
		s.checkRunning(p)
		s.checkSpace(p)
	}
}

func (s *inUseCluster) checkRunning(p *harness.Process) {
	if !p.Running() {
		s.T.Fatalf("%s has exited with code %d (-1 means a signal, as from the out-of-memory killer)", p.Name, p.Wait())
	}
}

// checkSpace fails if a member has ever been too short of memory or disk space to accept writes. The applications do
// not notice if only one member is, because etcd's client silently retries on another one.
func (s *inUseCluster) checkSpace(p *harness.Process) {
	for line := range strings.Lines(p.Stderr()) {
		if strings.Contains(line, "rejecting writes") {
			s.T.Fatalf("%s ran out of space: %s", p.Name, line)
		}
	}
}
