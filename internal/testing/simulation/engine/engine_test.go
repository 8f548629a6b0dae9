package engine

import (
	"slices"
	"strings"
	"testing"
	"time"
)

const ms = time.Millisecond

func TestQueueRunsInOrder(t *testing.T) {
	var q Queue
	var ran []string
	note := func(s string) func() { return func() { ran = append(ran, s+"@"+q.Now().String()) } }
	q.After(3*ms, note("c"))
	q.After(1*ms, func() {
		note("a")()
		q.At(0, note("late")) // its time has passed, so it runs now, after the other events
		q.After(1*ms, note("b"))
	})
	q.After(1*ms, note("a2"))
	q.At(3*ms, note("c2"))
	for q.Step() {
	}
	if got, want := strings.Join(ran, " "), "a@1ms a2@1ms late@1ms b@2ms c@3ms c2@3ms"; got != want {
		t.Errorf("ran %s, want %s", got, want)
	}
	if q.Step() {
		t.Error("Step of an empty queue returned true")
	}
}

func TestRandFollowsItsSeed(t *testing.T) {
	draw := func(seed uint64) (out []uint64) {
		r := NewRand(seed)
		f := r.Fork()
		for range 5 {
			out = append(out, r.Uint64(), f.Uint64())
		}
		return out
	}
	if !slices.Equal(draw(1), draw(1)) || slices.Equal(draw(1), draw(2)) {
		t.Error("the numbers do not depend on the seed alone")
	}
	r := NewRand(1)
	hits := 0
	for range 10_000 {
		if r.Chance(0.25) {
			hits++
		}
		if d := r.Between(2*ms, 5*ms); d < 2*ms || d >= 5*ms {
			t.Fatalf("%v is not in [2ms, 5ms)", d)
		}
	}
	if hits < 2200 || hits > 2800 {
		t.Errorf("%d hits in 10000 attempts with probability 1/4, want 2200 to 2800", hits)
	}
	if r.Chance(0) {
		t.Error("Chance(0) is true, want false")
	}
	if d := r.Between(3*ms, 3*ms); d != 3*ms {
		t.Errorf("Between(3ms, 3ms) is %v, want 3ms", d)
	}
}

// TestNet checks the effects of each fault on 1000 messages.
func TestNet(t *testing.T) {
	tests := []struct {
		name                   string
		set                    func(*Net)
		lost, twice, overtaken bool
		slowest                time.Duration
	}{
		{name: "no fault", set: func(*Net) {}, slowest: 2 * ms},
		{name: "drop", set: func(n *Net) { n.Drop = 0.5 }, lost: true, slowest: 2 * ms},
		{name: "duplicate", set: func(n *Net) { n.Duplicate = 0.5 }, twice: true, slowest: 42 * ms},
		{name: "reorder", set: func(n *Net) { n.Reorder = 0.5 }, overtaken: true, slowest: 2 * ms},
		{name: "delay", set: func(n *Net) { n.Max = 80 * ms }, slowest: 80 * ms},
		{name: "healed", set: func(n *Net) {
			n.Drop, n.Duplicate, n.Reorder, n.Max = 1, 1, 1, time.Hour
			n.Cut(1, 2, true)
			n.Heal()
		}, slowest: 2 * ms},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			n := NewNet(NewRand(7))
			tt.set(n)
			var lost, twice, overtaken bool
			var latest, slowest time.Duration
			for i := range 1000 {
				at := time.Duration(i) * 100 * time.Microsecond
				f := n.Route(at, 1, 2)
				lost = lost || len(f.Arrivals) == 0
				twice = twice || len(f.Arrivals) > 1
				if len(f.Arrivals) > 0 {
					overtaken = overtaken || f.Arrivals[0] < latest
					latest = max(latest, f.Arrivals[0])
					slowest = max(slowest, slices.Max(f.Arrivals)-at)
				}
				if len(f.Arrivals) > 0 && f.Arrivals[0] < at {
					t.Fatalf("a message arrives %v before it is sent", at-f.Arrivals[0])
				}
			}
			if lost != tt.lost {
				t.Errorf("a message was lost: %v, want %v", lost, tt.lost)
			}
			if twice != tt.twice {
				t.Errorf("a message arrived twice: %v, want %v", twice, tt.twice)
			}
			if overtaken != tt.overtaken {
				t.Errorf("a message was overtaken: %v, want %v", overtaken, tt.overtaken)
			}
			if slowest > tt.slowest {
				t.Errorf("the slowest message took %v, want at most %v", slowest, tt.slowest)
			}
		})
	}
	n := NewNet(NewRand(7))
	n.Cut(1, 2, true)
	if f := n.Route(0, 1, 2); len(f.Arrivals) > 0 || !f.Separate || !n.IsCut(1, 2) {
		t.Error("a message arrived over a link that is cut")
	}
	if f := n.Route(0, 2, 1); len(f.Arrivals) != 1 || n.IsCut(2, 1) {
		t.Error("both directions are cut")
	}
	n.Cut(1, 2, false)
	if f := n.Route(0, 1, 2); len(f.Arrivals) != 1 {
		t.Error("the link was not restored")
	}
}

// After a crash, a log has all synced records and a random number of the following ones.
func TestLogCrash(t *testing.T) {
	seen := map[int]bool{}
	r := NewRand(1)
	for range 200 {
		var l Log
		for i := range 6 {
			l.Append('r', []byte{byte(i)})
			if i == 2 {
				l.Sync()
			}
		}
		if l.Unsynced() != 3 {
			t.Fatalf("%d records are not synced, want 3", l.Unsynced())
		}
		lost := l.Crash(r)
		left := l.Records()
		if len(left) != 6-lost || lost > 3 || l.Unsynced() != 0 {
			t.Fatalf("%d records lost, %d remaining, %d not synced", lost, len(left), l.Unsynced())
		}
		for i, rec := range left {
			if rec.Kind != 'r' || rec.Data[0] != byte(i) {
				t.Fatalf("record %d is %v", i, rec)
			}
		}
		seen[lost] = true
	}
	if len(seen) != 4 {
		t.Errorf("numbers of lost records: %v, want 0 to 3", seen)
	}
	var l Log
	l.Append('a', nil)
	l.Replace([]Record{{'b', nil}})
	if lost := l.Crash(r); lost != 0 || len(l.Records()) != 1 || l.Records()[0].Kind != 'b' {
		t.Errorf("the new records were lost: %v", l.Records())
	}
}

func TestTrace(t *testing.T) {
	lines := []Line{{1, 1, "a", 1, 2, 3, ""}, {2, 1, "b", 1, 2, 3, "x"}, {3, 2, "a", 0, 0, 0, ""}}
	hash := func(lines []Line) uint64 {
		tr := NewTrace(2)
		for _, l := range lines {
			tr.Add(l)
		}
		return tr.Hash()
	}
	all := hash(lines)
	if all != hash(lines) {
		t.Error("the same lines have different hashes")
	}
	for i := range lines {
		for name, change := range map[string]func(*Line){
			"At":   func(l *Line) { l.At++ },
			"Who":  func(l *Line) { l.Who++ },
			"What": func(l *Line) { l.What += "!" },
			"A":    func(l *Line) { l.A++ },
			"B":    func(l *Line) { l.B++ },
			"C":    func(l *Line) { l.C++ },
			"Text": func(l *Line) { l.Text += "!" },
		} {
			other := slices.Clone(lines)
			change(&other[i])
			if hash(other) == all {
				t.Errorf("the hash does not depend on %s of line %d", name, i)
			}
		}
	}
	if hash([]Line{lines[1], lines[0], lines[2]}) == all {
		t.Error("the hash does not depend on the order")
	}
	var text strings.Builder
	tr := NewTrace(2)
	tr.All = &text
	for i, l := range lines {
		tr.Add(l)
		if want := lines[max(0, i-1) : i+1]; !slices.Equal(tr.Last(), want) {
			t.Errorf("last lines after line %d: %v, want %v", i, tr.Last(), want)
		}
	}
	if tr.Len() != 3 || strings.Count(text.String(), "\n") != 3 {
		t.Errorf("the trace has %d lines and the text %q, want 3 lines in both", tr.Len(), text.String())
	}
}

func TestCover(t *testing.T) {
	c := Cover{}
	c.Hit("a")
	c.Add(Cover{"b": 2, "c": 0})
	if got := c.Missing([]string{"d", "a", "c", "b"}); !slices.Equal(got, []string{"c", "d"}) {
		t.Errorf("the missing markers are %v, want [c d]", got)
	}
	if c["b"] != 2 || !slices.Equal(c.Names(), []string{"a", "b", "c"}) {
		t.Errorf("the counts are %v with the names %v, want 2 for b and the names [a b c]", c, c.Names())
	}
}
