//go:build linux

package tests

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
)

// soakFaults are like the faults of TestProcessChaos, but never kill the survivor, and allow elections at any time.
var soakFaults = map[string]func(*soak){
	"kill the leader":             func(s *soak) { s.kill(s.lead(2 + s.r.IntN(2))) },
	"kill a member":               func(s *soak) { s.kill(2 + s.r.IntN(2)) },
	"kill a majority":             func(s *soak) { s.kill(2, 3) },
	"freeze the leader":           func(s *soak) { s.freeze(s.leader()) },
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

	id, delay := pick(s.r, s.ids()), 10+s.r.IntN(300) // ms; much slower disks need a longer election timeout
	s.announce(fmt.Sprintf("syncs of member %d take %d ms", id, delay))
	slow := s.nodes[id].inject("-e", "trace=fsync,fdatasync",
		"-e", fmt.Sprint("inject=fsync,fdatasync:delay_enter=", delay*1000))
	waitFor(s.t, "a slow sync", func() bool { return len(slow.injected()) > 0 })
	s.injectFault()
	slow.stop()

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
		for change, err := range s.admin.Watch(s.t.Context(), client.Range{}, &client.WatchOptions{From: next.Load()}) {
			if s.t.Context().Err() != nil {
				return
			}
			if want := next.Add(1) - 1; err != nil || change.Revision != want {
				s.t.Errorf("the watch returned revision %d (%v), want %d", change.Revision, err, want)
				return
			}
			if string(change.Events[0].Entry.Value) == "end" {
				return
			}
		}
	}()
	return func() {
		end := s.put("watch", "end", 0)
		waitFor(s.t, "the watch to catch up", func() bool { return next.Load() > end || s.t.Failed() })
	}
}

// injectFault makes a clock jump, and injects a random fault.
func (s *soak) injectFault() {
	// Certificates allow clocks to differ by less than two days.
	id, hours := pick(s.r, s.ids()), s.r.IntN(47)-23
	name := pick(s.r, slices.Sorted(maps.Keys(soakFaults)))
	s.announce(fmt.Sprintf("set the clock of member %d to %+d h; %s", id, hours, name))
	s.writeClock(id, hours)
	date, err := http.ParseTime(s.insist(id, http.MethodGet, "/v1/status", "", http.StatusOK).header.Get("Date"))
	if err != nil || time.Until(date).Round(time.Hour) != time.Duration(hours)*time.Hour {
		s.t.Fatalf("could not set the clock: member %d reports %v (%v)", id, date, err)
	}
	soakFaults[name](s)
	s.waitUntilHealthy()
	s.c.waitForWrites(30)
}

// writeClock sets the offset of a machine's clock, and returns the file that contains it (see adjustableClock).
func (s *soak) writeClock(machine, hours int) string {
	f, err := os.OpenFile(fmt.Sprint("clock-", machine), os.O_WRONLY|os.O_CREATE, 0o600) // mapped: must not be truncated
	must(s.t, err)
	_, err = f.Write([]byte{byte(hours)})
	must(s.t, errors.Join(err, f.Close()))
	return f.Name()
}

// nextAttack returns a random attack on the survivor.
func (s *soak) nextAttack() func() {
	a, name := s.intruder, pick(s.r, slices.Sorted(maps.Keys(intrusions)))
	a.ports = []string{soakAddr(survivor, 2379), soakAddr(survivor, 2381)}
	a.until, a.rand = time.Now().Add(2*time.Second), rand.New(rand.NewPCG(s.r.Uint64(), 0))
	s.announce("attack with " + name)
	return func() { intrusions[name](&a) }
}

// upgrade moves all members to the current version, back to the old version, and forward again.
func (s *soak) upgrade() {
	before, err := s.nodes[survivor].status()
	must(s.t, err)
	move := func(binary string, flags ...string) {
		s.announce(fmt.Sprintf("restart each member with %s %v", binary, flags))
		s.binary = binary
		for _, id := range s.ids() {
			s.c.waitForWrites(20)
			s.nodes[id].stop()
			s.boot(id, flags...).ready()
		}
	}
	old := s.binary
	move(program(s.t), "--max-level", fmt.Sprint(before.Level))
	move(old)
	move(program(s.t))
}

// kill kills members at the same time, and restarts them. If a majority is left, it must accept writes in between.
func (s *soak) kill(ids ...int) {
	for _, id := range ids {
		s.nodes[id].signal(syscall.SIGKILL)
	}
	if len(ids) == 1 {
		s.c.waitForWrites(30)
	}
	for _, id := range ids {
		s.nodes[id].wait()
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
	id, peer := 10+s.r.IntN(1<<30), s.peers[spareMachine-1]
	s.insist(survivor, http.MethodPost, "/v1/members", fmt.Sprintf(`{"id":%d,"peer_url":%q}`, id, peer),
		http.StatusCreated, api.CodeMemberExists)
	peers := fmt.Sprintf("1=%s,2=%s,3=%s,%d=%s", s.peers[0], s.peers[1], s.peers[2], id, peer)
	p := s.boot(spareMachine, "--join", "--id", fmt.Sprint(id), "--cluster", peers, "--backup-dir=")
	s.kill(2 + s.r.IntN(2))
	p.ready()
	s.lead(id)
	s.c.waitForWrites(30)
	s.insist(survivor, http.MethodDelete, fmt.Sprint("/v1/members/", id), "",
		http.StatusNoContent, api.CodeMemberNotFound)
	if code := p.wait(); code != 0 {
		s.t.Fatalf("removed member %d: exit code %d", id, code)
	}
	delete(s.nodes, spareMachine)
	s.deleteData(id)
}

// insist repeats a request to a member until the response has the status, or the error code which shows that an
// earlier attempt has taken effect.
func (s *soak) insist(id int, method, target, body string, status int, done ...api.Code) (a reply) {
	logged := ""
	waitFor(s.t, fmt.Sprintf("%s %s to return %v", method, target, status), func() bool {
		var err error
		var e api.Error
		a, err = s.nodes[id].send(s.t.Context(), method, target, body, "Accept", "application/json")
		if a.status == status || json.Unmarshal([]byte(a.body), &e) == nil && slices.Contains(done, e.Code) {
			return true
		}
		if result := fmt.Sprintf("%d %s (%v)", a.status, e.Detail, err); result != logged {
			s.t.Logf("  repeating %s %s: %s", method, target, result)
			logged = result
		}
		return false
	})
	return a
}
