package mirror

import (
	"testing"
	"testing/synctest"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sync/semaphore"
)

// If the target is slow, the watch stops reading at the revision or byte limit, and resumes when the queue has space.
func TestWaitingRevisionsAreLimited(t *testing.T) {
	for size, want := range map[int]int{1: maxWaiting, maxWaitingBytes / 4: 3, maxWaitingBytes + 1: 1} {
		synctest.Test(t, func(t *testing.T) {
			w := &watch{revisions: make(chan revision, maxWaiting), memory: semaphore.NewWeighted(maxWaitingBytes)}
			r := revision{{Kv: &mvccpb.KeyValue{Value: make([]byte, size)}}}
			go func() {
				for w.add(t.Context(), r) == nil {
				}
			}()
			for range 2 {
				synctest.Wait()
				if got := len(w.revisions); got != want {
					t.Fatalf("%d revisions of %d bytes are waiting, want %d", got, size, want)
				}
				if got := len(w.take(<-w.revisions, maxWaiting)); got != want {
					t.Fatalf("took %d revisions of %d bytes, want %d", got, size, want)
				}
			}
		})
	}
}

// The mirror may replay an expiry by revoking one lease, so a revision that also deletes other keys is not an expiry.
func TestExpiryHasOneLease(t *testing.T) {
	deleted := func(lease int64) *mvccpb.Event {
		return &mvccpb.Event{Type: mvccpb.DELETE, PrevKv: &mvccpb.KeyValue{Lease: lease}}
	}
	for lease, want := range []bool{0: false, 1: true, 2: false} {
		if got := (revision{deleted(1), deleted(int64(lease))}).isExpiry(); got != want {
			t.Errorf("keys of leases 1 and %d: %v, want %v", lease, got, want)
		}
	}
}
