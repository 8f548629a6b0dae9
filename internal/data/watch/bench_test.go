package watch

import (
	"fmt"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// BenchmarkPublish publishes revisions that none, one or all of 10,000 watchers want. Readers empty the queues with
// the timer stopped.
func BenchmarkPublish(b *testing.B) {
	const watchers = 10_000
	for _, row := range []struct {
		name   string
		filter func(i int) Filter
		key    string
		wanted int // number of watchers that receive the event
	}{
		{"keys", func(i int) Filter {
			return Filter{Spans: []record.Span{record.SingleKey(fmt.Sprintf("job/%05d", i))}}
		}, "job/00042", 1},
		{"keys-none", func(i int) Filter {
			return Filter{Spans: []record.Span{record.SingleKey(fmt.Sprintf("job/%05d", i))}}
		}, "job/none", 0},
		{"prefixes", func(i int) Filter {
			return Filter{Spans: []record.Span{record.Prefix(fmt.Sprintf("job/%05d/", i))}}
		}, "job/00042/x", 1},
		{"one-prefix", func(int) Filter { return Filter{Spans: []record.Span{record.Prefix("job/")}} }, "job/00042", watchers},
		{"spans", func(i int) Filter {
			return Filter{Spans: []record.Span{{Start: fmt.Sprintf("job/%05d", i), End: fmt.Sprintf("job/%05d", i+1)}}}
		}, "job/00042", 1},
	} {
		b.Run(row.name, func(b *testing.B) {
			h := &Hub{}
			var awake []*Watcher
			for i := range watchers {
				w, err := h.Add(row.filter(i), 0)
				if err != nil {
					b.Fatal(err)
				}
				if row.wanted == watchers || i == 42 {
					awake = append(awake, w)
				}
			}
			events := []history.Event{{Entry: record.Entry{Key: row.key, Value: make([]byte, 100)}}}
			var batch [4]Message
			revision := int64(0)
			b.ReportAllocs()
			for b.Loop() {
				revision++
				h.Publish(revision, events)
				if revision%1000 == 0 {
					b.StopTimer()
					for _, w := range awake {
						for st := (Status{More: true}); st.More; {
							_, st = w.Take(batch[:])
						}
					}
					b.StartTimer()
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(max(row.wanted, 1)), "ns/message")
		})
	}
}

// BenchmarkPublishLarge publishes many events under a prefix with many watchers. The time must grow with their sum,
// not their product.
func BenchmarkPublishLarge(b *testing.B) {
	h := &Hub{}
	var watchers []*Watcher
	for range 10_000 {
		w, err := h.Add(Filter{Spans: []record.Span{record.Prefix("job/")}}, 0)
		if err != nil {
			b.Fatal(err)
		}
		watchers = append(watchers, w)
	}
	var events []history.Event
	for i := range 10_000 {
		events = append(events, history.Event{Entry: record.Entry{Key: fmt.Sprintf("job/%05d", i)}})
	}
	var batch [4]Message
	revision := int64(0)
	for b.Loop() {
		revision++
		h.Publish(revision, events)
		b.StopTimer()
		for _, w := range watchers {
			w.Take(batch[:])
		}
		b.StartTimer()
	}
}

func BenchmarkAddClose(b *testing.B) {
	h := &Hub{}
	for range 10_000 {
		if _, err := h.Add(Filter{Spans: []record.Span{record.Prefix("job/")}}, 0); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportAllocs()
	for b.Loop() {
		w, err := h.Add(Filter{Spans: []record.Span{record.Prefix("job/")}}, 0)
		if err != nil {
			b.Fatal(err)
		}
		w.Close()
	}
}
