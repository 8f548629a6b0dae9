//go:build long && linux

package stress

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"pontoon/api"
	"pontoon/internal/testing/listappend"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// Transactions on several keys are strictly serializable, even while members are killed and frozen. Half of the clients
// use the HTTP API, and half use etcd's. With -chaos.duration, the faults are repeated for that time.
func TestProcessTransactions(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	w := newListClients(s)
	w.runDuring(func() {
		leader := s.Leader()
		s.Procs[leader].Kill()
		w.WaitForWrites(300)
		s.Start(leader)
		w.WaitForWrites(300)
		frozen := s.Procs[s.Leader()]
		frozen.Signal(syscall.SIGSTOP)
		w.WaitForWrites(300) // after an election
		frozen.Signal(syscall.SIGCONT)
		w.WaitForWrites(300)
	})
}

// newListClients returns clients for both APIs of all members.
func newListClients(s *harness.Cluster, options ...grpc.DialOption) *listClients {
	w := &listClients{Progress: harness.Progress{T: s.T}}
	for _, m := range s.Members[:s.Listed] {
		c, err := clientv3.New(clientv3.Config{Endpoints: []string{m.EtcdURL}, DialOptions: options, Logger: zap.NewNop()})
		harness.Must(s.T, err)
		s.T.Cleanup(func() { c.Close() })
		poll.Until(s.T, "etcd's API at "+m.EtcdURL, func() bool {
			ctx, cancel := context.WithTimeout(s.T.Context(), time.Second)
			defer cancel()
			_, err := c.Get(ctx, "lists")
			return err == nil
		})
		w.members = append(w.members, listMember{web: s.Procs[m.ID], etcd: c})
	}
	return w
}

// runDuring runs the clients during faults, which it repeats for -chaos.duration. Then it checks the history.
func (w *listClients) runDuring(faults func()) {
	w.began = time.Now()
	ctx, stop := context.WithCancel(w.T.Context())
	defer stop()
	var running sync.WaitGroup
	for id := range 8 {
		running.Go(func() { w.run(ctx, id) })
	}
	w.WaitForWrites(500)
	for done := false; !done; done = time.Since(w.began) > *chaosDuration {
		faults()
	}
	stop()
	running.Wait()
	w.verify()
}

// listsPerRound is the number of lists that are in use at a time. After appendsPerRound appends, the clients continue
// with new ones, so that the lists stay short.
const (
	listsPerRound   = 4
	appendsPerRound = 200
)

// listClients run transactions on lists of numbers. Each list is the value of one key.
type listClients struct {
	harness.Progress // counts the transactions that had a response

	members  []listMember
	began    time.Time
	pause    time.Duration // of each client, between transactions
	prefix   string        // of all keys
	appended atomic.Int64  // the last number that was used
	mu       struct {
		sync.Mutex
		history []listappend.Txn
	}
}

// listMember is a member with both of its APIs.
type listMember struct {
	web  *harness.Process
	etcd *clientv3.Client
}

// listTxn is a request that reads lists. If those in expected have these values, it also replaces them.
type listTxn struct {
	lists    []string
	expected map[string]string // an empty value means that the key does not exist
	put      map[string]string
}

func (w *listClients) names(round int64) (names []string) {
	for i := range listsPerRound {
		names = append(names, fmt.Sprintf("%slists/%d/%c", w.prefix, round, 'a'+i))
	}
	return names
}

// run sends transactions until ctx ends. It stays with a member until a request fails.
func (w *listClients) run(ctx context.Context, id int) {
	known := map[string]string{}                          // the last known value of each list
	for at := id; ctx.Err() == nil; time.Sleep(w.pause) { // the pause limits the load
		lists := w.names(w.appended.Load() / appendsPerRound)
		rand.Shuffle(len(lists), func(i, j int) { lists[i], lists[j] = lists[j], lists[i] })
		x := listTxn{lists: lists[:2+rand.IntN(2)], expected: map[string]string{}, put: map[string]string{}}
		t := listappend.Txn{Client: id, Read: map[string][]int64{}, Append: map[string]int64{}}
		for _, list := range x.lists[:rand.IntN(3)] {
			n := w.appended.Add(1)
			t.Append[list], t.Read[list] = n, numbers(known[list])
			x.expected[list], x.put[list] = known[list], fmt.Sprint(known[list], n, " ")
		}
		if !w.send(&t, &x, at, id%2 == 1, known) || rand.IntN(100) == 0 {
			at++
		}
	}
}

// send runs one transaction and records it. It reports whether there was a response.
func (w *listClients) send(t *listappend.Txn, x *listTxn, at int, byEtcd bool, known map[string]string) bool {
	m := w.members[at%len(w.members)]
	send := m.byHTTP
	if byEtcd {
		send = m.byEtcd
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	t.Start = time.Since(w.began)
	succeeded, values, err := send(ctx, x)
	end := time.Since(w.began)
	switch {
	case err == nil:
		t.End = end
		w.Acknowledge()
		for i, list := range x.lists {
			known[list], t.Read[list] = values[i], numbers(values[i])
		}
		if succeeded {
			maps.Copy(known, x.put)
		} else {
			t.Append = nil
		}
	case len(x.put) == 0:
		return false
	default:
		e, ok := err.(*api.Error)
		t.Failed = ok && e.Outcome == api.OutcomeNotApplied
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.history = append(w.mu.history, *t)
	return err == nil
}

// numbers parses the value of a list.
func numbers(value string) []int64 {
	list := []int64{}
	for field := range strings.FieldsSeq(value) {
		n, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			n = -1 // a number that nobody appended
		}
		list = append(list, n)
	}
	return list
}

// byHTTP returns the values that the lists had before the transaction, or the *api.Error that the member sent.
func (m *listMember) byHTTP(ctx context.Context, x *listTxn) (succeeded bool, values []string, err error) {
	type object map[string]any
	compares, gets, puts := []object{}, []object{}, []object{}
	for list, value := range x.expected {
		compare := object{"key": list, "value": value}
		if value == "" {
			compare = object{"key": list, "exists": false}
		}
		compares = append(compares, compare)
		puts = append(puts, object{"put": object{"key": list, "value": x.put[list]}})
	}
	for _, list := range x.lists {
		gets = append(gets, object{"get": object{"key": list}})
	}
	body, err := json.Marshal(object{"if": compares, "then": slices.Concat(gets, puts), "else": gets})
	if err != nil {
		return false, nil, err
	}
	a, err := m.web.Send(ctx, http.MethodPost, "/v1/txn", string(body), "Accept", "application/json")
	if err != nil {
		return false, nil, err
	}
	if a.Status != http.StatusOK {
		e := &api.Error{}
		if err := json.Unmarshal([]byte(a.Body), e); err != nil {
			return false, nil, err
		}
		return false, nil, e
	}
	var result api.TxnResult
	if err := json.Unmarshal([]byte(a.Body), &result); err != nil {
		return false, nil, err
	}
	for i := range x.lists {
		value := ""
		for _, e := range result.Results[i].Get.Items {
			value = string(e.Value)
		}
		values = append(values, value)
	}
	return result.Succeeded, values, nil
}

// byEtcd is byHTTP with etcd's client.
func (m *listMember) byEtcd(ctx context.Context, x *listTxn) (succeeded bool, values []string, err error) {
	var compares []clientv3.Cmp
	var gets, puts []clientv3.Op
	for list, value := range x.expected {
		compare := clientv3.Compare(clientv3.Value(list), "=", value)
		if value == "" {
			compare = clientv3.Compare(clientv3.Version(list), "=", 0)
		}
		compares = append(compares, compare)
		puts = append(puts, clientv3.OpPut(list, x.put[list]))
	}
	for _, list := range x.lists {
		gets = append(gets, clientv3.OpGet(list))
	}
	result, err := m.etcd.Txn(ctx).If(compares...).Then(slices.Concat(gets, puts)...).Else(gets...).Commit()
	if err != nil {
		return false, nil, err
	}
	for i := range x.lists {
		value := ""
		for _, e := range result.Responses[i].GetResponseRange().Kvs {
			value = string(e.Value)
		}
		values = append(values, value)
	}
	return result.Succeeded, values, nil
}

// verify reads all lists once more, to notice lost appends, and checks the history. It saves the history if it
// is not strictly serializable.
func (w *listClients) verify() {
	t := w.T
	t.Helper()
	for round := range w.appended.Load()/appendsPerRound + 1 {
		x := listTxn{lists: w.names(round)}
		poll.Until(t, "a last read", func() bool {
			last := listappend.Txn{Client: -1, Read: map[string][]int64{}}
			return w.send(&last, &x, rand.IntN(len(w.members)), false, map[string]string{})
		})
	}
	applied, unknown := 0, 0
	for _, x := range w.mu.history {
		switch {
		case x.End != 0 && len(x.Append) > 0:
			applied++
		case x.End == 0 && !x.Failed:
			unknown++
		}
	}
	t.Logf("%d transactions: %d appended something, %d have an unknown outcome", len(w.mu.history), applied, unknown)
	err := listappend.Check(w.mu.history)
	if err == nil {
		return
	}
	t.Errorf("the transactions are not strictly serializable: %v", err)
	f, err := os.CreateTemp("", "pontoon-history-*.json")
	harness.Must(t, err)
	defer f.Close()
	harness.Must(t, json.NewEncoder(f).Encode(w.mu.history))
	t.Logf("the history is in %s", f.Name())
}

// This is TestProcessTransactions with a leader that is separated from the other members, but not from its clients.
func TestProcessTransactionsPartitioned(t *testing.T) {
	t.Parallel()
	s := harness.NewNetCluster(t, 3)
	s.Start(s.IDs()...)
	fromHub := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		return s.Dial(ctx, "tcp", addr)
	})
	w := newListClients(s.Cluster, fromHub)
	x := &chaos{NetCluster: s}
	w.runDuring(func() {
		leader := s.Leader()
		alone, others := []int{leader}, s.Others(leader)
		x.whileCut(append(routes(alone, others), routes(others, alone)...), func() {
			waitForNewLeader(s.Cluster, leader, others)
			w.WaitForWrites(300)
		})
		s.Procs[leader].WaitReady()
		w.WaitForWrites(300)
	})
}
