//go:build long && linux

package stress

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// soakFaults are like the faults of TestProcessChaos, but never kill the survivor, and allow elections at any time.
var soakFaults = map[string]func(*soak){
	"kill the leader":             func(s *soak) { s.kill(s.lead(2 + s.r.IntN(2))) },
	"kill a member":               func(s *soak) { s.kill(2 + s.r.IntN(2)) },
	"kill a majority":             func(s *soak) { s.kill(2, 3) },
	"freeze the leader":           func(s *soak) { s.freeze(s.Leader()) },
	"freeze a follower":           func(s *soak) { s.freeze(s.follower()) },
	"the leader receives nothing": (*soak).deafLeader,
	"the leader sends nothing":    (*soak).muteLeader,
	"take down the leader's link": (*soak).unplugLeader,
	"disconnect the leader":       (*soak).minority,
	"add and remove a member":     (*soak).addAndRemoveMember,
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
	s.announce(fmt.Sprintf("syncs of member %d take %d ms", id, delay))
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
	name := pick(s.r, slices.Sorted(maps.Keys(soakFaults)))
	s.announce(fmt.Sprintf("set the clock of member %d to %+d h; %s", id, hours, name))
	s.writeClock(id, hours)
	date, err := http.ParseTime(s.insist(id, http.MethodGet, "/v1/status", "", http.StatusOK).Header.Get("Date"))
	if err != nil || time.Until(date).Round(time.Hour) != time.Duration(hours)*time.Hour {
		s.T.Fatalf("could not set the clock: member %d reports %v (%v)", id, date, err)
	}
	soakFaults[name](s)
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
	s.announce("attack with " + name)
	return func() { all[name](&a) }
}

// upgrade moves all members to the current version, back to the old version, and forward again.
func (s *soak) upgrade() {
	before := s.Procs[survivor].Status()
	move := func(binary string, flags ...string) {
		s.announce(fmt.Sprintf("restart each member with %s %v", binary, flags))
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

// kill kills members at the same time, and restarts them. If a majority is left, it must accept writes in between.
func (s *soak) kill(ids ...int) {
	for _, id := range ids {
		s.Procs[id].Signal(syscall.SIGKILL)
	}
	if len(ids) == 1 {
		s.c.WaitForWrites(30)
	}
	for _, id := range ids {
		s.Procs[id].Wait()
		s.boot(id)
	}
}

// lead transfers leadership to a member, and returns its ID.
func (s *soak) lead(id int) int {
	s.insist(survivor, http.MethodPost, "/v1/leader", fmt.Sprintf(`{"to":%d}`, id), http.StatusNoContent)
	return id
}

// addAndRemoveMember adds a member while another one is killed. The new member becomes the leader, and is removed.
func (s *soak) addAndRemoveMember() {
	id, peer := 10+s.r.IntN(1<<30), s.Peer(spareMachine)
	s.insist(survivor, http.MethodPost, "/v1/members", fmt.Sprintf(`{"id":%d,"peer_url":%q}`, id, peer),
		http.StatusCreated, api.CodeMemberExists)
	peers := fmt.Sprintf("1=%s,2=%s,3=%s,%d=%s", s.Peer(1), s.Peer(2), s.Peer(3), id, peer)
	p := s.boot(spareMachine, "--join", "--id", fmt.Sprint(id), "--cluster", peers, "--backup-dir=")
	s.kill(2 + s.r.IntN(2))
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

// insist repeats a request to a member until the response has the status, or the error code which shows that an
// earlier attempt has taken effect.
func (s *soak) insist(id int, method, target, body string, status int, done ...api.Code) (a harness.Reply) {
	logged := ""
	poll.Until(s.T, fmt.Sprintf("%s %s to return %v", method, target, status), func() bool {
		var err error
		var e api.Error
		a, err = s.Procs[id].Send(s.T.Context(), method, target, body, "Accept", "application/json")
		if a.Status == status || json.Unmarshal([]byte(a.Body), &e) == nil && slices.Contains(done, e.Code) {
			return true
		}
		if result := fmt.Sprintf("%d %s (%v)", a.Status, e.Detail, err); result != logged {
			s.T.Logf("  repeating %s %s: %s", method, target, result)
			logged = result
		}
		return false
	})
	return a
}
