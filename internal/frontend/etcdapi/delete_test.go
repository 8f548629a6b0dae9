package etcdapi

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/space"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/fairshare"
	"pontoon/internal/testing/poll"
)

// largeFolder is the number of keys that serveLargeFolder creates. A transaction cannot return that many.
const largeFolder = kv.MaxTxnItems + 1

func serveLargeFolder(t *testing.T) *testNode {
	n := serve(t)
	n.fill(t, largeFolder, 0)
	return n
}

// deleteFolder deletes the keys of serveLargeFolder with prev_kv.
func deleteFolder(t *testing.T, c *clientv3.Client) (*clientv3.DeleteResponse, error) {
	return c.Delete(t.Context(), "0", clientv3.WithRange("a"), clientv3.WithPrevKV())
}

func (n *testNode) wantKeys(t *testing.T, want int) {
	t.Helper()
	if got := n.Clone().Len(); got != want {
		t.Errorf("the store has %d keys, want %d", got, want)
	}
}

// onNextProposal calls f once, after a delete has read its range and before the delete is applied.
func (n *testNode) onNextProposal(f func()) { n.OnAccepted = sync.OnceFunc(f) }

// The response contains exactly the deleted entries, even if the history keeps nothing and other clients write and use
// up the memory in the meantime.
func TestLargeDeleteWithPrevKV(t *testing.T) {
	n := serveLargeFolder(t)
	n.do(t, kv.Command{Op: kv.OpLimitHistory, Limits: new(history.Limits)})
	memory := n.server.core.limits.Memory
	n.onNextProposal(func() {
		n.Apply(kv.Command{Op: kv.OpPut, Key: "0", Value: []byte("changed")}, kv.Command{Op: kv.OpPut, Key: "9new"})
		memory.Responses.Force("", memory.Responses.Limit)
		memory.Results.Force("", memory.Results.Limit)
	})

	resp, err := deleteFolder(t, n.dial(t, clientv3.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	if resp.Deleted != largeFolder+1 || len(resp.PrevKvs) != largeFolder+1 || resp.Header.Revision != 5 {
		t.Fatalf("the response has %d deleted keys, %d entries and revision %d, want %d keys and entries, and revision 5",
			resp.Deleted, len(resp.PrevKvs), resp.Header.Revision, largeFolder+1)
	}
	if first, last := resp.PrevKvs[0], resp.PrevKvs[largeFolder]; string(first.Value) != "changed" || string(last.Key) != "9new" {
		t.Errorf("the entries go from %v to %v, want both concurrent writes", first, last)
	}
	n.wantKeys(t, 0)
	poll.Until(t, "the memory to be released", func() bool {
		return memory.Responses.Used() == memory.Responses.Limit && memory.Results.Used() == memory.Results.Limit
	})
}

func TestLargeDeleteAsJSON(t *testing.T) {
	n := serve(t)
	value := strings.Repeat("v", kv.MaxTxnReadBytes/4)
	n.put(t, "0", value, "1", value, "2", value, "3", value)
	code, body := n.post(t, "/v3/kv/deleterange", "{\"key\":`0`,\"range_end\":`a`,\"prev_kv\":true}")
	if entries := strings.Count(body, `"value"`); code != http.StatusOK || entries != 4 {
		t.Errorf("the response has status %d and %d entries, want 200 and 4: %.200s", code, entries, body)
	}
	n.wantKeys(t, 0)
}

// On a member with very little memory, the size limit of a range is lower for JSON clients than that of a transaction.
// A delete with prev_kv must still succeed if its response is within the transaction's limit.
func TestDeleteWithLittleMemory(t *testing.T) {
	n := newTestNode()
	n.startAs(t, n, func(l *frontend.Limits) { l.Memory = fairshare.NewMemory(space.MinBuffer) })
	n.Apply(putsOf(3, kv.MaxTxnReadBytes/4))
	code, body := n.post(t, "/v3/kv/deleterange", "{\"key\":`0`,\"range_end\":`a`,\"prev_kv\":true}")
	if entries := strings.Count(body, `"value"`); code != http.StatusOK || entries != 3 {
		t.Errorf("the response has status %d and %d entries, want 200 and 3: %.200s", code, entries, body)
	}
	n.wantKeys(t, 0)
}

func TestTooLargeDeleteIsRefused(t *testing.T) {
	const keys = kv.MaxTxnReadBytes/entryBytes + 1
	n := serve(t)
	n.fill(t, keys, 0)
	n.limitRanges((keys - 1) * entryBytes)
	_, err := n.server.services.kv.DeleteRange(directCall(t), parse[pb.DeleteRangeRequest](t, `key: "0" range_end: "a" prev_kv: true`))
	if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "nothing was deleted") {
		t.Errorf("the delete returned %v, want an InvalidArgument error saying that nothing was deleted", err)
	}
	n.wantKeys(t, keys)
}

// A delete with a large response waits for memory before it deletes anything, even if a transaction could return the
// entries. Otherwise, the request could time out after the keys are deleted.
func TestLargeDeleteWaitsForMemory(t *testing.T) {
	for _, tt := range []struct{ keys, valueBytes int }{{largeFolder, 0}, {100, 1000}, {1, smallResponse}} {
		t.Run(fmt.Sprintf("%d values of %d bytes", tt.keys, tt.valueBytes), func(t *testing.T) {
			n := serve(t)
			n.Apply(putsOf(tt.keys, tt.valueBytes))
			budget := &n.server.core.limits.Memory.Responses
			budget.Force("", budget.Limit)
			c := n.dial(t, clientv3.Config{})
			ended := make(chan error, 1)
			go func() { ended <- errorOf(deleteFolder(t, c)) }()
			poll.Until(t, "the delete to wait or end", func() bool { return budget.WaitingClaims()+len(ended) > 0 })
			n.wantKeys(t, tt.keys)

			budget.Release("", budget.Limit)
			if err := <-ended; err != nil {
				t.Errorf("the delete returned %v, want it to succeed", err)
			}
			n.wantKeys(t, 0)
		})
	}
}

// putsOf returns a command that creates keys for deleteFolder.
func putsOf(keys, valueBytes int) kv.Command {
	ops := make([]kv.TxnOp, keys)
	for i := range ops {
		ops[i] = kv.TxnOp{Op: kv.OpPut, Key: fmt.Sprint(i), Value: make([]byte, valueBytes)}
	}
	return txnCommand(ops...)
}

// A range can look small to a member that is behind, and then exceed the limits of the transaction. The result may need
// the whole budget, so the refused transaction must release its reservation.
func TestDeleteThatTurnsOutLarge(t *testing.T) {
	n := newTestNode()
	n.startAs(t, n, func(l *frontend.Limits) {
		l.Memory = fairshare.NewMemory(1 << 20)
		l.MaxTimeout = poll.Timeout
	})
	n.onNextProposal(func() { n.Apply(putsOf(largeFolder, 0)) })
	resp, err := deleteFolder(t, n.dial(t, clientv3.Config{}))
	if err != nil {
		t.Fatalf("the delete returned %v, want it to succeed", err)
	}
	if len(resp.PrevKvs) != largeFolder {
		t.Errorf("the response has %d entries, want %d", len(resp.PrevKvs), largeFolder)
	}
}

// A large delete needs both read and write rights at the time it is applied.
func TestRightsForLargeDelete(t *testing.T) {
	for name, left := range map[string]kv.Grant{"read": {}, "write": {Write: true, WriteOnly: true}} {
		t.Run("only the right to "+name, func(t *testing.T) {
			n := serveLargeFolder(t)
			c := n.reader(t)
			grant := func(g kv.Grant) {
				n.Apply(kv.Command{Op: kv.OpAuth, Auth: &kv.AuthChange{Op: kv.GrantPermission, Role: "r", Grant: g}})
			}
			grant(kv.Grant{Write: true})
			n.onNextProposal(func() { grant(left) })
			if _, err := deleteFolder(t, c); !errors.Is(err, rpctypes.ErrPermissionDenied) {
				t.Errorf("the delete returned %v, want %v", err, rpctypes.ErrPermissionDenied)
			}
			n.wantKeys(t, largeFolder)
		})
	}
}
