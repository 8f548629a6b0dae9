package engine

import "time"

// Net is a network. It decides when a message arrives, if at all, and how often. Except for reordered messages, each
// link preserves their order, as TCP does.
type Net struct {
	Drop, Duplicate, Reorder float64 // probabilities per message
	Min, Max                 time.Duration

	rand *Rand
	cut  map[link]bool
	last map[link]time.Duration // latest arrival of a message that was not reordered
}

type link struct{ from, to uint64 }

// NewNet returns a network without faults and with a latency of 0.2 to 2 ms.
func NewNet(r *Rand) *Net {
	n := &Net{rand: r, cut: map[link]bool{}, last: map[link]time.Duration{}}
	n.Heal()
	return n
}

// Cut cuts or restores one direction of the connection between two nodes.
func (n *Net) Cut(from, to uint64, cut bool) { n.cut[link{from, to}] = cut }

// IsCut reports whether one direction of a connection is cut.
func (n *Net) IsCut(from, to uint64) bool { return n.cut[link{from, to}] }

// Heal restores all connections and ends all faults.
func (n *Net) Heal() {
	clear(n.cut)
	n.Drop = 0
	n.Duplicate = 0
	n.Reorder = 0
	n.Min, n.Max = 200*time.Microsecond, 2*time.Millisecond
}

// Fate is what happens to a message.
type Fate struct {
	Arrivals             []time.Duration // of each copy; empty if the message is lost
	Dropped, Overtakes   bool
	Duplicated, Separate bool // Separate: the link is cut
}

// Route decides the fate of a message that is sent at the given time.
func (n *Net) Route(at time.Duration, from, to uint64) (f Fate) {
	l := link{from, to}
	f.Separate = n.cut[l]
	if f.Separate {
		return f
	}
	f.Dropped = n.rand.Chance(n.Drop)
	if f.Dropped {
		return f
	}
	arrive := at + n.rand.Between(n.Min, n.Max)
	f.Overtakes = n.rand.Chance(n.Reorder)
	if !f.Overtakes {
		arrive = max(arrive, n.last[l])
		n.last[l] = arrive
	}
	f.Arrivals = append(f.Arrivals, arrive)
	f.Duplicated = n.rand.Chance(n.Duplicate)
	if f.Duplicated {
		f.Arrivals = append(f.Arrivals, arrive+n.rand.Between(0, 20*n.Max))
	}
	return f
}
