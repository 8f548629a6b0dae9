package swap

import (
	"context"
	"flag"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/pontoontest"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/apps"
	"pontoon/tests/internal/harness"
)

var leaderFlag = flag.Int("leader", 2, "`position` of etcd's leader in TestWholeStory's swap order, from 1 to 3")

const (
	betweenMembers = 20 * time.Second
	leaseTTL       = 30 * time.Second
)

// An operator follows the guide: a dry run, a swap with breaks between the members, and the way back to etcd. The
// clients have the addresses of all members, use the default backoff, and keep running throughout.
func TestWholeStory(t *testing.T) {
	c := startEtcd(t)
	applications := apps.New(t, launch.Endpoints(c.members...))
	applications.AddObjects(16)
	applications.Start(apps.Options{RewriteEvery: 8 * time.Second, LeaseTTL: leaseTTL})
	s := &story{cluster: c, apps: applications, streams: startStreams(t, applications.Client)}

	s.dryRun()
	s.placeLeader(*leaderFlag)
	s.swap()
	s.goBack()
	s.apps.Finish()
	t.Log("the applications", s.apps)
}

// story is a cluster of three members that is in use.
type story struct {
	*cluster
	apps    *apps.Apps
	streams *streams
}

func (s *story) dryRun() {
	for _, m := range s.members {
		s.run(pontoontest.Binary(s.T), append([]string{"etcd", "check", m.saveSnapshot(), "--"}, m.Args()...)...)
	}
	s.checkClients("the dry run")
}

func (s *story) swap() {
	first, second, last := s.members[0], s.members[1], s.members[2]
	first.swap()
	first.waitForLog(waitingForMajority)
	s.takeBreak("the first swap")

	second.Kill() // if it is the leader, the last member keeps forwarding lease renewals to its address
	launch.Start(s.pontoon, second)
	s.takeBreak("the second swap")

	if last.Running() {
		s.Fatal("the last etcd member is still running, although Pontoon has a leader")
	}
	last.waitForEtcdExit()
	launch.Start(s.pontoon, last)
	s.takeBreak("the last swap") // long enough for a lease to expire if Pontoon does not renew it
	if n := s.apps.CompactedWatches(); n > 0 {
		s.Fatalf("%d cache watches ended with a compaction error", n)
	}
	for _, m := range s.members {
		if errors := harness.Submatches(`(.*"level":"error".*)`, m.Stderr()); len(errors) > 0 {
			s.Errorf("%s has logged these errors during a correct swap, want none:\n%s", m.Name, strings.Join(errors, "\n"))
		}
	}
}

// goBack stops all members, and restores etcd from the newest log.
func (s *story) goBack() {
	s.members[0].Stop()
	s.checkClients("stopping a member") // its log now lacks acknowledged writes
	for _, m := range s.members[1:] {
		m.Stop()
	}

	newest := slices.MaxFunc(s.members, compareLogs)
	newest.exportTo(s.members...)
	launch.Start(s.etcd, s.members...)
	s.checkClients("the way back")
}

// takeBreak checks that the clients work before the operator takes the next step, both immediately and after
// betweenMembers.
func (s *story) takeBreak(after string) {
	s.Helper()
	over := time.After(betweenMembers)
	s.checkClients(after)
	<-over
	s.checkClients("the break that follows " + after)
}

func (s *story) checkClients(after string) {
	s.Helper()
	s.Log("checking the clients after", after)
	var revision int64
	s.retry("write a key", func(ctx context.Context) error {
		resp, err := s.apps.Client.Put(ctx, "step", after)
		if err == nil {
			revision = resp.Header.Revision
		}
		return err
	})
	s.streams.waitFor(revision)
	s.apps.WaitForProgress()
}

// compareLogs orders stopped Pontoon members from the oldest log to the newest.
func compareLogs(a, b *member) int {
	return slices.Compare(a.dryRunPosition(), b.dryRunPosition())
}
