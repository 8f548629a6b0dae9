package join

import (
	"context"
	"encoding/json"
	"net/http"

	"pontoon/internal/replication/transport"
)

// maxRequestBytes limits the body of a Request or a LogEnd.
const maxRequestBytes = 1 << 10

// Handler returns a running member's handler for Path or LogEndPath. It passes the request to handle, and then responds
// with the transport.ClusterInfo, which has the member table and the commit index.
func Handler[R Request | LogEnd](t *transport.Transport, handle func(context.Context, R) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request R
		err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestBytes)).Decode(&request)
		if err == nil {
			err = handle(r.Context(), request)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		t.WriteInfo(w, r)
	}
}
