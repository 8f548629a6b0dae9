package consensus

import (
	"bytes"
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

// A request is repeated after a timeout, with a context of its own. A response to either request counts, but only once,
// and only for its own batch.
func TestLostRequestIsRetried(t *testing.T) {
	for _, answered := range []int{0, 1} {
		q := NewReadQueue()
		b := q.Join()
		first := q.Next(1, 7)
		if q.RetryOverdue(minTimeoutTicks) != 0 || q.RetryOverdue(minTimeoutTicks+1) != 1 {
			t.Error("the request timed out too early or too late")
		}
		later := q.Join()
		contexts := [][]byte{first, q.Next(9, 8), q.Next(10, 8)}
		if bytes.Equal(contexts[0], contexts[1]) {
			t.Errorf("both requests have the context %x, want different ones", first)
		}

		if got := q.Answer(contexts[answered]); got != b || b.Committed != 7 {
			t.Errorf("response %d returns %+v, want the first batch with commit index 7", answered, got)
		}
		if got := q.Answer(contexts[1-answered]); got != nil {
			t.Errorf("after response %d, the other one returns %+v, want nil", answered, got)
		}
		if got := q.Answer(contexts[2]); got != later {
			t.Errorf("the response for the later batch returns %+v, want that batch", got)
		}
	}
}

// A response that arrives between the timeout and the next request makes that request unnecessary.
func TestLateResponseCounts(t *testing.T) {
	q := NewReadQueue()
	b := q.Join()
	ctx := q.Next(1, 7)
	q.RetryOverdue(100)
	if got := q.Answer(make([]byte, len(ctx))); got != nil {
		t.Errorf("a response to another request returns %+v, want nil", got)
	}
	if got := q.Answer(ctx); got != b || q.Pending(101) {
		t.Errorf("the response returns %+v, and a request is pending: %v; want the batch and false", got, q.Pending(101))
	}

	q.Join()
	q.CloseBatch(101)
	if got := q.Answer(make([]byte, len(ctx))); got != nil {
		t.Errorf("a response returns %+v before its first request, want nil", got)
	}
}

// The timeout grows, so that the requests to a distant leader are not all repeated.
func TestTimeoutGrows(t *testing.T) {
	const roundTrip = 5
	q := NewReadQueue()
	asked := map[uint64][]byte{} // by tick
	retries := 0
	for tick := uint64(1); tick < 100; tick++ {
		retries += q.RetryOverdue(tick)
		if tick%10 == 1 {
			q.Join()
		}
		asked[tick] = q.Next(tick, 7)
		q.Answer(asked[tick-roundTrip])
	}
	if retries != 1 {
		t.Errorf("%d of 10 requests were repeated, want only the first", retries)
	}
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
