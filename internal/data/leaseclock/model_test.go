package leaseclock

import (
	"math/rand/v2"
	"testing"
	"time"

	"pontoon/internal/data/kv"
	"pontoon/internal/testing/effort"
)

// owner is the naive model of a lease: all that matters is when it was last renewed, no matter how.
type owner struct {
	ttl       time.Duration
	renewals  int           // still to come
	renewed   bool          // at least once
	requested time.Duration // cluster.served at the last request that succeeded
	clock     int64         // the state's clock at its response
}

// cluster is a real state and a real Advancer, with a log whose uncommitted end is lost with the leader.
type cluster struct {
	t        *testing.T
	state    *kv.State
	advancer Advancer
	term     uint64
	now      time.Time
	served   time.Duration // the time with a leader, except the first second of each
	pending  []func()      // each applies an entry
	owners   map[int64]*owner
}

func (c *cluster) apply(command kv.Command) kv.Result {
	return c.state.Apply(c.state.Applied()+1, &kv.Batch{Commands: []kv.Command{command}}, nil)[0]
}

// renew renews a lease as a member does, and reports whether it did so in memory.
func (c *cluster) renew(id int64, o *owner) bool {
	command, requested := kv.Command{Op: kv.OpKeepAlive, Lease: id}, c.served
	respond := func() { o.renewed, o.requested, o.clock = true, max(o.requested, requested), c.state.Clock() }
	if _, ok := c.state.KeepAliveInMemory(&command, c.term, MaxAhead(c.advancer.Interval)); ok {
		c.advancer.Renew(id)
		respond()
		return true
	}
	c.pending = append(c.pending, func() {
		if c.apply(command).Refused == kv.NotRefused {
			respond()
		}
	})
	return false
}

func (c *cluster) proposeAdvance() {
	r := ClockState{Term: c.term, Applied: c.state.Applied(), Clock: c.state.Clock(), Active: true, Inherited: true}
	r.Unstarted, r.Next = c.state.Pending()
	r.Wall, r.Unfinished = c.state.LastAdvance()
	c.advancer.Note(&r, c.now)
	if advance, due := c.advancer.NextAdvance(&r, c.term, c.now); due {
		c.pending = append(c.pending, func() { c.apply(kv.Command{Op: kv.OpAdvanceClock, Advance: advance}) })
	}
}

// check compares the lease with its model, and reports whether it exists.
func (c *cluster) check(id int64, o *owner) bool {
	_, exists := c.state.Lease(id)
	if lived := c.served - o.requested; !exists && lived < o.ttl {
		c.t.Fatalf("lease %d with TTL %v has expired %v after its last renewal", id, o.ttl, lived)
	}
	most := o.ttl + 2*time.Second // advances in flight and the advance that starts the lease
	if o.ttl > time.Minute {
		most += 10 * time.Second // the clock was that far behind at the response
	}
	if o.renewed {
		most += o.ttl / 2
	}
	if lived := time.Duration(c.state.Clock()-o.clock) * ms; exists && lived > most {
		c.t.Fatalf("lease %d with TTL %v still exists after %v; renewed: %v", id, o.ttl, lived, o.renewed)
	}
	return exists
}

// Owners renew their leases at random times and then abandon them, while commits are delayed and leaders fail. No lease
// expires early, and a lease's maximum lifetime does not depend on the number of leader changes.
func TestLeasesAgainstModel(t *testing.T) {
	inMemory, expired := 0, 0
	for seed := range uint64(effort.Pick(10, 500)) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := &cluster{t: t, state: kv.NewClusterState(), now: time.Unix(1000, 0), owners: map[int64]*owner{}}
		t.Log("seed", seed)
		slow := 1 + int(seed%2)*19 // with longer TTLs and terms, advances are often rare
		for range 40 {
			c.term, c.advancer, c.pending = c.term+1, Advancer{Interval: 100 * ms}, nil
			c.now = c.now.Add(time.Duration(random.IntN(5000)) * ms)
			for beat := range 5 + random.IntN(slow*20<<random.IntN(3)) {
				c.now = c.now.Add(100 * ms)
				if beat > 10 {
					c.served += 100 * ms
				}
				for c.proposeAdvance(); len(c.pending) > 0 && random.IntN(4) > 0; c.pending = c.pending[1:] {
					c.pending[0]()
				}
				for id := range int64(max(10/slow, 2)) {
					switch o := c.owners[id+1]; {
					case o == nil:
						o = &owner{ttl: time.Duration(slow*(1000+random.IntN(15_000))) * ms, renewals: random.IntN(8)}
						o.requested, o.clock, c.owners[id+1] = c.served, c.state.Clock(), o
						c.apply(kv.Command{Op: kv.OpGrant, Lease: id + 1, TTL: o.ttl})
					case !c.check(id+1, o):
						if len(c.pending) == 0 { // no renewal is left that could reach the next lease with this ID
							delete(c.owners, id+1)
							expired++
						}
					case o.renewals > 0 && random.IntN(slow*15) == 0:
						o.renewals--
						if c.renew(id+1, o) {
							inMemory++
						}
					}
				}
			}
		}
	}
	if inMemory < 100 || expired < 100 {
		t.Errorf("only %d renewals were in memory and %d leases expired, want at least 100 of each", inMemory, expired)
	}
}
