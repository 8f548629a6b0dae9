package transport

import (
	"context"
	"encoding/json"
	"net/http"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"pontoon/internal/replication/messages"
)

// After a start, a member asks its peers whether its log contains everything that they remember. If part of the log is
// missing, it also learns their current terms.

const progressPath = "/pontoon/progress"

// Ask sends a request to a peer without waiting. It calls answered with the response, if there is a valid one.
func (t *Transport) Ask(id types.ID, q messages.Start, answered func(*messages.Progress)) {
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), QueryTimeout)
		defer cancel()
		var p messages.Progress
		body, err := json.Marshal(q)
		if err == nil {
			err = t.call(ctx, id, http.MethodPost, progressPath, body, &p)
		}
		if err == nil && p.Members.Check() == nil {
			answered(&p)
		}
	}()
}

func (t *Transport) progress(w http.ResponseWriter, r *http.Request) {
	var q messages.Start
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<10)).Decode(&q); err != nil {
		http.Error(w, "no question: "+err.Error(), http.StatusBadRequest)
		return
	}
	p, err := t.Node.Progress(r.Context(), q)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(p) // an error means that the caller has left
}
