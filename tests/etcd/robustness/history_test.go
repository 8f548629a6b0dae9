package robustness

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// history has all changes of all keys. They come from Pontoon's HTTP API, so they do not depend on etcd's API.
type history struct {
	last atomic.Int64 // the final revision, or zero until it is known
	mu   struct {
		sync.Mutex
		changes map[int64][]event // by revision
	}
}

type event struct {
	Type        string
	Entry, Prev struct {
		Key, Value string
		Lease      int64 `json:",string"`
	}
}

func newHistory() *history {
	h := &history{}
	h.mu.changes = map[int64][]event{}
	return h
}

// follow reads the changes from one member, until the history is complete.
func (h *history) follow(ctx context.Context, addr string) error {
	retry := time.NewTicker(10 * time.Millisecond)
	defer retry.Stop()
	for next := int64(2); h.last.Load() == 0 || next <= h.last.Load(); {
		var err error
		if next, err = h.read(ctx, addr, next); err != nil {
			return fmt.Errorf("%s: %w", addr, err)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-retry.C:
		}
	}
	return nil
}

// read reads a watch, which ends if its member stops. It returns the next revision to read.
func (h *history) read(ctx context.Context, addr string, next int64) (int64, error) {
	url := fmt.Sprintf("http://%s/v1/watch?from=%d&prev=true&progress=200ms", addr, next)
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, err
	}
	r.Header.Set("Accept", "application/x-ndjson, application/problem+json")
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return next, nil // the member is down
	}
	defer resp.Body.Close()
	for lines := json.NewDecoder(resp.Body); h.last.Load() == 0 || next <= h.last.Load(); {
		var m struct {
			Revision  int64
			Events    []event
			Compacted int64 `json:"compact_revision"`
		}
		if err := lines.Decode(&m); err != nil {
			return next, nil // the watch has ended
		}
		switch {
		case len(m.Events) > 0 && m.Revision == next:
			if err := h.add(m.Revision, m.Events); err != nil {
				return 0, err
			}
			next++
		case m.Compacted != 0:
			next = max(next, m.Compacted+1)
		case len(m.Events) > 0 || m.Revision >= next: // wrong, because each revision has changes, and this watch gets all
			return 0, fmt.Errorf("revision %d is followed by %d: %v", next-1, m.Revision, m.Events)
		}
	}
	return next, nil
}

// add adds the changes of a revision. All members must report the same ones.
func (h *history) add(revision int64, events []event) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if known := h.mu.changes[revision]; known != nil && !reflect.DeepEqual(known, events) {
		return fmt.Errorf("revision %d has %v, but %v on another member", revision, events, known)
	}
	h.mu.changes[revision] = events
	return nil
}

// requests returns the requests that caused the changes up to the revision last.
//
// If a compaction got no response, the history does not show whether it had an effect. The same holds for deletes of
// keys that a revoked lease had. These requests are at the end of the result, because they may have had an effect at
// any time.
func (h *history) requests(last int64, reports []report.ClientReport) (all []model.EtcdRequest, err error) {
	responses := readResponses(reports)
	keys := map[int64]map[string]bool{} // of each lease
	for revision := int64(2); revision <= last; revision++ {
		events := h.mu.changes[revision]
		if events == nil {
			return nil, fmt.Errorf("no member has reported revision %d", revision)
		}
		lease := events[0].Prev.Lease
		allDeleted := events[0].Type == "delete" && lease != 0 && len(events) == len(keys[lease])
		if allDeleted && responses.revoked(lease, revision) {
			revoke := &model.LeaseRevokeRequest{LeaseID: lease}
			all = append(all, model.EtcdRequest{Type: model.LeaseRevoke, LeaseRevoke: revoke})
			for key := range keys[lease] {
				if responses.lostDeletes[key] {
					responses.unknown = append(responses.unknown, transaction(remove(key)))
				}
			}
			delete(keys, lease)
			continue
		}
		var ops []model.EtcdOperation
		for _, e := range events {
			delete(keys[e.Prev.Lease], e.Entry.Key)
			if e.Type == "delete" {
				ops = append(ops, remove(e.Entry.Key))
				continue
			}
			lease := e.Entry.Lease
			put := model.PutOptions{Key: e.Entry.Key, Value: model.ToValueOrHash(e.Entry.Value), LeaseID: lease}
			ops = append(ops, model.EtcdOperation{Type: model.PutOperation, Put: put})
			if lease != 0 && keys[lease] == nil {
				keys[lease] = map[string]bool{}
				grant := &model.LeaseGrantRequest{LeaseID: lease}
				all = append(all, model.EtcdRequest{Type: model.LeaseGrant, LeaseGrant: grant})
			}
			if lease != 0 {
				keys[lease][e.Entry.Key] = true
			}
		}
		responses.sortAsRequested(ops)
		all = append(all, transaction(ops...))
	}
	return append(all, responses.unknown...), nil
}

// removeIneffective removes requests from the reports that got no response and had no effect: what they would have
// written does not exist, or was written by requests with a response. Each request with an unknown outcome doubles the
// number of cases that the model must check, so a few dozen would take minutes.
func (h *history) removeIneffective(reports []report.ClientReport) {
	responses := readResponses(reports)
	lost := map[model.Event]bool{} // changes that no response explains
	leases := map[int64]bool{}     // leases of the keys that these changes deleted
	for revision, events := range h.mu.changes {
		for _, e := range events {
			switch {
			case responses.wrote[revision]:
			case e.Type == "put":
				value := model.ToValueOrHash(e.Entry.Value)
				lost[model.Event{Type: model.PutOperation, Key: e.Entry.Key, Value: value}] = true
			default:
				lost[model.Event{Type: model.DeleteOperation, Key: e.Entry.Key}] = true
				leases[e.Prev.Lease] = true
			}
		}
	}
	ineffective := func(op porcupine.Operation) bool {
		r := op.Input.(model.EtcdRequest)
		switch {
		case op.Output.(model.MaybeEtcdResponse).Error == "":
			return false
		case r.Type == model.LeaseGrant:
			return true // no client knows the lease's ID
		case r.Type == model.LeaseRevoke:
			return !leases[r.LeaseRevoke.LeaseID]
		}
		return r.Type == model.Txn && !slices.ContainsFunc(r.Txn.AllOperations(), func(o model.EtcdOperation) bool {
			key := o.Put.Key + o.Delete.Key // one of them is empty
			return lost[model.Event{Type: o.Type, Key: key, Value: o.Put.Value}]
		})
	}
	for i := range reports {
		reports[i].KeyValue = slices.DeleteFunc(reports[i].KeyValue, ineffective)
	}
}

func remove(key string) model.EtcdOperation {
	return model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: key}}
}

func transaction(ops ...model.EtcdOperation) model.EtcdRequest {
	return model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: ops}}
}

// responses has information about requests that the history cannot provide.
type responses struct {
	wrote       map[int64]bool      // revisions of transactions that have changed something
	revokes     map[[2]int64]bool   // revoked leases, with the revision of the response, or zero without one
	lostDeletes map[string]bool     // keys of deletes without a response
	unknown     []model.EtcdRequest // requests that may have had an effect at any time

	transactions map[model.ValueOrHash][]model.EtcdOperation // keyed by the unique values that each transaction puts
}

func readResponses(reports []report.ClientReport) *responses {
	a := &responses{wrote: map[int64]bool{}, revokes: map[[2]int64]bool{}, lostDeletes: map[string]bool{}}
	a.transactions = map[model.ValueOrHash][]model.EtcdOperation{}
	for _, r := range reports {
		for _, op := range r.KeyValue {
			request, response := op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse)
			if request.Type == model.Txn {
				a.addTransaction(request.Txn.AllOperations())
			}
			switch lost := response.Error != ""; {
			case request.Type == model.LeaseRevoke:
				a.revokes[[2]int64{request.LeaseRevoke.LeaseID, response.Revision}] = true
			case request.Type == model.Compact && lost:
				a.unknown = append(a.unknown, request)
			case request.Type == model.Txn && lost:
				for _, o := range request.Txn.AllOperations() {
					a.lostDeletes[o.Delete.Key] = true // the key is empty if there is no delete
				}
			case request.Type == model.Txn:
				ops := request.Txn.OperationsOnSuccess
				if response.Txn.Failure {
					ops = request.Txn.OperationsOnFailure
				}
				for i, result := range response.Txn.Results {
					if result.Deleted > 0 || ops[i].Type == model.PutOperation {
						a.wrote[response.Revision] = true
					}
				}
			}
		}
	}
	return a
}

func (a *responses) addTransaction(ops []model.EtcdOperation) {
	for _, o := range ops {
		if o.Type == model.PutOperation {
			a.transactions[o.Put.Value] = ops
		}
	}
}

// sortAsRequested puts the changes of a revision, which the HTTP API reports in key order, in the order of the client's
// request. The model then checks that watches get this order. Each transaction with several changes has a put.
func (a *responses) sortAsRequested(changes []model.EtcdOperation) {
	put := slices.IndexFunc(changes, func(o model.EtcdOperation) bool { return o.Type == model.PutOperation })
	if put < 0 {
		return
	}
	requested := a.transactions[changes[put].Put.Value]
	position := func(change model.EtcdOperation) int {
		return slices.IndexFunc(requested, func(o model.EtcdOperation) bool {
			return o.Put.Key == change.Put.Key && o.Delete.Key == change.Delete.Key
		})
	}
	slices.SortStableFunc(changes, func(x, y model.EtcdOperation) int { return position(x) - position(y) })
}

// revoked reports whether the keys of a lease were deleted at a revision because the lease was revoked, and not by a
// transaction.
func (a *responses) revoked(lease, revision int64) bool {
	return !a.wrote[revision] && (a.revokes[[2]int64{lease, revision}] || a.revokes[[2]int64{lease, 0}])
}
