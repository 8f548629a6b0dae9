package consensus

import (
	"errors"
	"testing"
)

var errTest = errors.New("test")

// Reads that wait at the same time share a request. Later reads wait for the next one.
func TestReadsShareRequest(t *testing.T) {
	q := NewReadQueue()
	first := q.Join()
	if q.Join() != first || len(q.Wake) != 1 || !q.Pending(1) {
		t.Fatal("two waiting reads do not share a batch, or the raft loop is not woken")
	}
	ctx := q.Next(1, 7)
	second := q.Join()
	if ctx == nil || second == first || q.Next(1, 7) != nil {
		t.Fatal("a read after the request shares it, or is not delayed")
	}
	if q.Next(2, 7) == nil {
		t.Error("a slow request delays the next one by more than a clock advance")
	}
	if b := q.Answer(ctx); b != first || b.Committed != 7 || q.Answer(ctx) != nil {
		t.Errorf("got batch %+v, or the same batch twice", b)
	}
}

// If the leader is far away, requests overlap, up to a limit.
func TestRequestsOverlapWithDistantLeader(t *testing.T) {
	q := NewReadQueue()
	q.overlap = true
	for range 2 * maxInFlight {
		q.Join()
		q.Next(1, 7)
	}
	if len(q.inFlight) != maxInFlight {
		t.Errorf("%d requests are in flight, want %d", len(q.inFlight), maxInFlight)
	}
}

// A lost request is repeated with a new context, and a late response to the first one is ignored.
func TestLostRequestIsRetried(t *testing.T) {
	q := NewReadQueue()
	b := q.Join()
	ctx := q.Next(1, 7)
	if q.Retry(minTimeoutTicks, false) != 0 || q.Retry(minTimeoutTicks+1, false) != 1 {
		t.Error("the request timed out too early or too late")
	}
	again := q.Next(9, 8)
	if string(again) == string(ctx) || q.Answer(ctx) != nil {
		t.Error("a late response is accepted, although its index may be too old")
	}
	if q.Answer(again) != b || b.Committed != 8 {
		t.Error("the response to the second request does not return the batch")
	}
}

// The timeout grows until it is longer than the time that a distant leader needs to respond.
func TestTimeoutGrows(t *testing.T) {
	q := NewReadQueue()
	b := q.Join()
	asked := map[uint64][]byte{} // by tick
	for tick := uint64(1); tick < 30; tick++ {
		q.Retry(tick, false)
		if ctx := q.Next(tick, 7); ctx != nil {
			asked[tick] = ctx
		}
		if q.Answer(asked[tick-5]) == b {
			return
		}
	}
	t.Errorf("all %d requests timed out before their responses arrived", len(asked))
}

func TestRefuseAndClose(t *testing.T) {
	q := NewReadQueue()
	old := q.Join()
	q.CloseBatch(1)
	young := q.Join()
	q.CloseBatch(2)
	q.FailOlder(func(since uint64) bool { return since < 2 }, errTest)
	<-old.Done()
	if old.Err() != errTest || young.Err() != nil {
		t.Errorf("the old batch has error %v, the new one %v; want %v and none", old.Err(), young.Err(), errTest)
	}
	q.Next(3, 7)
	all := []*ReadBatch{young, q.Join()}
	q.CloseBatch(4)
	all = append(all, q.Join())
	q.Close(errTest)
	for i, b := range append(all, q.Join()) {
		<-b.Done()
		if b.Err() != errTest {
			t.Errorf("batch %d has error %v, want %v", i, b.Err(), errTest)
		}
	}
}
