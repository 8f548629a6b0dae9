package history

import (
	"fmt"
	"math"
	"reflect"
	"runtime"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"pontoon/internal/data/record"
)

// TestArchive compares an archive with a list of all events.
func TestArchive(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var a archive
		maxBlock := rapid.SampledFrom([]int64{10, 1000, 200_000}).Draw(t, "size")
		var all []event
		present := map[string]record.Record{}
		revision := int64(0)
		t.Repeat(map[string]func(*rapid.T){
			"change": func(t *rapid.T) {
				revision++
				keys := rapid.SliceOfNDistinct(rapid.StringMatching("[a-e]"), 1, 3, rapid.ID).Draw(t, "keys")
				slices.Sort(keys)
				for _, key := range keys {
					e := event{revision: revision, prev: present[key], author: fmt.Sprint("client ", revision%3)}
					if e.prev == "" || rapid.Bool().Draw(t, "put") {
						e.next = drawRecord(t, key, revision, e.prev)
					}
					present[key] = e.next
					all = append(all, e)
					a.add(&e, maxBlock)
				}
			},
			"drop": func(t *rapid.T) {
				to := rapid.Int64Range(0, revision).Draw(t, "to")
				a.drop(to)
				all = slices.DeleteFunc(all, func(e event) bool { return e.revision <= to })
			},
			"clone": func(*rapid.T) {
				old := a
				a = a.clone()
				old.last.add(&event{revision: revision + 1, next: drawRecord(t, "clone", revision+1, "")})
			},
			"": func(t *rapid.T) {
				from := int64(1)
				if len(all) > 0 {
					from = all[0].revision + rapid.Int64Range(0, 9).Draw(t, "from")
				}
				want := slices.DeleteFunc(slices.Clone(all), func(e event) bool { return e.revision < from })
				var events []Event
				for s, packed := range a.from(from) {
					e := s.unpack(packed)
					if len(want) == 0 || *e != want[0] {
						t.Fatalf("from %d: got %+v, want %+v", from, *e, want[:min(len(want), 1)])
					}
					want, events = want[1:], append(events, e.event())
				}
				History{contents: contents{archive: a}}.Scan(from, []record.Span{{}}, bothValues, func(e Event) bool {
					if len(events) == 0 || !sameEvent(e, events[0]) {
						t.Fatalf("from %d: Scan returned %+v, want %+v", from, e, events[:min(len(events), 1)])
					}
					events = events[1:]
					return true
				})
				if len(events) > 0 {
					t.Fatalf("from %d: Scan omitted %+v", from, events[0])
				}
				if len(want) > 0 {
					t.Fatalf("from %d: %+v is missing", from, want[0])
				}
			},
		})
	})
}

func bothValues(Event, int) (next, prev bool) { return true, true }

// sameEvent compares events, and treats empty values as equal to nil.
func sameEvent(a, b Event) bool {
	for _, e := range []*record.Entry{&a.Entry, &a.Prev, &b.Entry, &b.Prev} {
		if len(e.Value) == 0 {
			e.Value = nil
		}
	}
	return reflect.DeepEqual(a, b)
}

func TestBlockIsComplete(t *testing.T) {
	for _, tt := range []struct {
		name                             string
		events, baseBytes, deleted, keys int64
		want                             bool
	}{
		{"few events", minBlock - 1, 0, 0, 1, false},
		{"enough events", minBlock, minBlock, 0, 1, true},
		{"larger base records", 2 << 20, 2<<20 + 1, 0, 1, false},
		{"base records of deleted keys", 0, 4 << 20, 2 << 20, 1, true},
		{"the maximum size", 4 << 20, 6 << 20, 0, 1, true},
		{"many new keys", 0, 0, 0, maxKeys, true},
	} {
		b := block{eventBytes: tt.events, bases: make([]record.Record, tt.keys)}
		b.baseBytes = tt.baseBytes
		b.deletedBytes = tt.deleted
		if b.isComplete(10<<20) != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, !tt.want, tt.want)
		}
	}
}

// drawRecord returns a new record of a key.
func drawRecord(t *rapid.T, key string, revision int64, prev record.Record) record.Record {
	length := rapid.OneOf(rapid.IntRange(0, 60), rapid.Just(pageSize/3), rapid.Just(2*pageSize)).Draw(t, "length")
	e := record.Entry{
		Key: key, ModRevision: revision, CreateRevision: revision, Version: 1,
		Lease: rapid.SampledFrom([]int64{0, 0, 1, math.MinInt64, -2, math.MaxInt64}).Draw(t, "lease"),
		Value: fmt.Appendf(nil, "%0*d", length, revision),
	}
	if prev != "" {
		p := prev.Entry()
		e.CreateRevision, e.Version = p.CreateRevision, p.Version+1
	}
	return record.New(&e)
}

// heartbeat returns a Lease object of Kubernetes. Only two times in it change.
func heartbeat(node int, at time.Time) (key, value string) {
	key = fmt.Sprintf("/registry/leases/kube-node-lease/node-%06d", node)
	value = fmt.Sprintf(`k8s{"kind":"Lease","apiVersion":"coordination.k8s.io/v1","metadata":{"name":"node-%06[1]d",`+
		`"namespace":"kube-node-lease","uid":"%08[2]x-83f2-4b6e-9d0c-%012[2]x","creationTimestamp":"2026-12-01T08:00:00Z",`+
		`"ownerReferences":[{"apiVersion":"v1","kind":"Node","name":"node-%[1]d","uid":"%08[2]x-41aa-4c0f-8a7b-%012[2]x"}],`+
		`"managedFields":[{"manager":"kubelet","operation":"Update","apiVersion":"coordination.k8s.io/v1","time":"%[3]s",`+
		`"fieldsType":"FieldsV1","fieldsV1":{"f:metadata":{"f:ownerReferences":{".":{},"k:{\"uid\":\"%08[2]x\"}":{}}},`+
		`"f:spec":{"f:holderIdentity":{},"f:leaseDurationSeconds":{},"f:renewTime":{}}}}]},`+
		`"spec":{"holderIdentity":"node-%[1]d","leaseDurationSeconds":40,"renewTime":"%[4]s"}}`,
		node, uint32(node)*2654435761, at.Format(time.RFC3339), at.Format("2006-01-02T15:04:05.000000Z"))
	return key, value
}

// BenchmarkHistoryMemory reports the bytes of heap per heartbeat of 10,000 nodes, and what they are used for.
func BenchmarkHistoryMemory(b *testing.B) {
	const nodes = 10_000
	for _, minutes := range []int{5, 10} {
		b.Run(fmt.Sprint(minutes, "m"), func(b *testing.B) {
			for b.Loop() {
				s, at := newStore(DefaultLimits), time.Date(2026, 12, 24, 8, 0, 0, 0, time.UTC)
				write := func(changes int) {
					for i := range changes {
						at = at.Add(10*time.Second/nodes + 7*time.Microsecond) // all digits change
						s.put(heartbeat(i%nodes, at))
					}
				}
				write(nodes)
				before, changes := heapInUse(), nodes*6*minutes
				write(changes)
				parts := map[string]int64{"heap": int64(heapInUse() - before), "recent": s.size + s.trimmedSize}
				for i := range s.archive.len() {
					parts["bases"] += s.archive.block(i).baseBytes
					parts["differences"] += s.archive.block(i).eventBytes
				}
				for name, bytes := range parts {
					b.ReportMetric(float64(bytes)/float64(changes), name+"/change")
				}
			}
		})
	}
}

func BenchmarkArchive(b *testing.B) {
	const nodes, rounds = 10_000, 30
	events, at := make([]event, 0, nodes*rounds), time.Date(2026, 12, 24, 8, 0, 0, 0, time.UTC)
	s := newStore(DefaultLimits)
	for i := range nodes * (rounds + 1) {
		s.put(heartbeat(i*7919%nodes, at.Add(time.Duration(i)*10*time.Second/nodes)))
		if i >= nodes {
			events = append(events, s.events[len(s.events)-1])
		}
	}
	b.Run("add", func(b *testing.B) {
		for range b.N {
			var a archive
			for i := range events {
				a.add(&events[i], 128<<20)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(events)), "ns/event")
		}
	})
	b.Run("read", func(b *testing.B) {
		var a archive
		for i := range events {
			a.add(&events[i], 128<<20)
		}
		for b.Loop() {
			for s, e := range a.from(0) {
				s.unpack(e)
			}
		}
		b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(events)), "ns/event")
	})
}

func heapInUse() int64 {
	runtime.GC()
	runtime.GC() // the second collection also sweeps what the first one has marked as free
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
