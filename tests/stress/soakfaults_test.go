//go:build long && linux

package stress

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// randomFault returns one of the faults that suit this test, or a membership change, which needs the spare machine.
func (s *soak) randomFault() fault {
	choices := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.notInSoak })
	choices = append(choices, fault{name: "add and remove a member", inject: func(*chaos) { s.addAndRemoveMember() }})
	return pick(s.r, choices)
}

// injectFaults injects four faults while the clocks are wrong. During the first one, an intruder attacks. During the
// second one, a disk is slow.
func (s *soak) injectFaults() {
	s.put("ttl/long", "", time.Hour)
	s.put("ttl/short", "", 3*time.Second)
	finishWatch := s.watch()
	var attack sync.WaitGroup
	attack.Go(s.nextAttack())
	s.injectFault()
	attack.Wait()

	id, delay := pick(s.r, s.IDs()), 10+s.r.IntN(300) // ms; much slower disks need a longer election timeout
	announce(s.T, fmt.Sprintf("syncs of member %d take %d ms", id, delay))
	slow := harness.Inject(s.Procs[id], "-e", "trace=fsync,fdatasync",
		"-e", fmt.Sprint("inject=fsync,fdatasync:delay_enter=", delay*1000))
	poll.Until(s.T, "a slow sync", func() bool { return len(slow.Injected()) > 0 })
	s.injectFault()
	slow.Detach()

	s.injectFault()
	s.injectFault()
	s.insist(survivor, http.MethodGet, "/v1/kv/ttl/short", "", http.StatusNotFound)
	s.insist(survivor, http.MethodGet, "/v1/kv/ttl/long", "", http.StatusOK)
	finishWatch()
}

// watch checks that a watch of all keys returns each revision once, in order. finish waits until it has caught up.
func (s *soak) watch() (finish func()) {
	var next atomic.Int64
	next.Store(s.put("watch", "start", 0))
	go func() {
		for change, err := range s.admin.Watch(s.T.Context(), client.Range{}, &client.WatchOptions{From: next.Load()}) {
			if s.T.Context().Err() != nil {
				return
			}
			if want := next.Add(1) - 1; err != nil || change.Revision != want {
				s.T.Errorf("the watch returned revision %d (%v), want %d", change.Revision, err, want)
				return
			}
			if string(change.Events[0].Entry.Value) == "end" {
				return
			}
		}
	}()
	return func() {
		end := s.put("watch", "end", 0)
		poll.Until(s.T, "the watch to catch up", func() bool { return next.Load() > end || s.T.Failed() })
	}
}

// injectFault makes a clock jump, and injects a random fault.
func (s *soak) injectFault() {
	// Certificates allow clocks to differ by less than two days.
	id, hours := pick(s.r, s.IDs()), s.r.IntN(47)-23
	f := s.randomFault()
	announce(s.T, fmt.Sprintf("set the clock of member %d to %+d h; %s", id, hours, f.name))
	s.writeClock(id, hours)
	date, err := http.ParseTime(s.insist(id, http.MethodGet, "/v1/status", "", http.StatusOK).Header.Get("Date"))
	if err != nil || time.Until(date).Round(time.Hour) != time.Duration(hours)*time.Hour {
		s.T.Fatalf("could not set the clock: member %d reports %v (%v)", id, date, err)
	}
	f.inject(&s.chaos)
	s.waitUntilHealthy()
	s.c.WaitForWrites(30)
}

// writeClock sets the offset of a machine's clock, and returns the file that contains it (see adjustableClock).
func (s *soak) writeClock(machine, hours int) string {
	f, err := os.OpenFile(fmt.Sprint("clock-", machine), os.O_WRONLY|os.O_CREATE, 0o600) // mapped: must not be truncated
	harness.Must(s.T, err)
	_, err = f.Write([]byte{byte(hours)})
	harness.Must(s.T, errors.Join(err, f.Close()))
	return f.Name()
}

// nextAttack returns a random attack on the survivor.
func (s *soak) nextAttack() func() {
	all := intrusions()
	name := pick(s.r, slices.Sorted(maps.Keys(all)))
	a := s.intruder
	a.ports = []string{soakAddr(survivor, 2379), soakAddr(survivor, 2381)}
	a.until, a.rand = time.Now().Add(2*time.Second), rand.New(rand.NewPCG(s.r.Uint64(), 0))
	announce(s.T, "attack with "+name)
	return func() { all[name](&a) }
}

// upgrade moves all members to the current version, back to the old version, and forward again.
func (s *soak) upgrade() {
	before := s.Procs[survivor].Status()
	move := func(binary string, flags ...string) {
		announce(s.T, fmt.Sprintf("restart each member with %s %v", binary, flags))
		s.Binary = binary
		for _, id := range s.IDs() {
			s.c.WaitForWrites(20)
			s.Procs[id].Stop()
			s.boot(id, flags...).WaitReady()
		}
	}
	old := s.Binary
	move(pontoontest.Binary(s.T), "--max-level", fmt.Sprint(before.Level))
	move(old)
	move(pontoontest.Binary(s.T))
}

// addAndRemoveMember adds a member while another one is killed. The new member becomes the leader, and is removed.
func (s *soak) addAndRemoveMember() {
	id, peer := 10+s.r.IntN(1<<30), s.Peer(spareMachine)
	s.insist(survivor, http.MethodPost, "/v1/members", fmt.Sprintf(`{"id":%d,"peer_url":%q}`, id, peer),
		http.StatusCreated, api.CodeMemberExists)
	peers := fmt.Sprintf("1=%s,2=%s,3=%s,%d=%s", s.Peer(1), s.Peer(2), s.Peer(3), id, peer)
	p := s.boot(spareMachine, "--join", "--id", fmt.Sprint(id), "--cluster", peers, "--backup-dir=")
	s.kill(pick(s.r, s.killable()))
	p.WaitReady()
	s.lead(id)
	s.c.WaitForWrites(30)
	s.insist(survivor, http.MethodDelete, fmt.Sprint("/v1/members/", id), "",
		http.StatusNoContent, api.CodeMemberNotFound)
	if code := p.Wait(); code != 0 {
		s.T.Fatalf("removed member %d: exit code %d", id, code)
	}
	delete(s.Procs, spareMachine)
	s.DeleteData(id)
}
