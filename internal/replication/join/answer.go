package join

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"

	"pontoon/internal/base/errs"
	"pontoon/internal/replication/transport"
)

// serveWaiting serves both ports of a member that is not in a cluster yet, until stop is called.
// Peers receive info, unless it is nil, and clients receive an error with the result of waits.
func (m *Starter) serveWaiting(info *transport.ClusterInfo, waits func() string) (stop func()) {
	peers := func(w http.ResponseWriter, r *http.Request) {
		if info == nil || r.URL.Path != transport.InfoPath || r.Method != http.MethodGet {
			http.Error(w, "it is waiting to join or rejoin the cluster; see its log", http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(info) // an error means that the caller has left
	}
	return m.servePorts(peers, waits)
}

// servePorts is like serveWaiting, but with any handler for the peer port.
func (m *Starter) servePorts(peers http.HandlerFunc, waits func() string) (stop func()) {
	serve := func(l net.Listener, h http.HandlerFunc) (stop func()) {
		if l == nil {
			return func() {}
		}
		s := transport.NewServer(m.Guard(h), m.Log)
		s.HTTP2 = &http.HTTP2Config{MaxConcurrentStreams: 8} // clients may not read the responses
		var serving sync.WaitGroup
		serving.Go(func() { _ = s.Serve(l) }) // fails if it is stopped, or if peers cannot connect
		return func() {
			_ = s.Close()
			serving.Wait() // Serve closes l, even if it starts only now; the port is free once it has returned
		}
	}
	stopPeers := serve(m.Peers, peers)
	stopClients := serve(m.Clients, func(w http.ResponseWriter, r *http.Request) { serveClient(w, r, waits()) })
	return func() {
		stopPeers()
		stopClients()
	}
}

// serveClient tells clients to retry. /livez reports success, so that orchestrators do not restart
// the process.
func serveClient(w http.ResponseWriter, r *http.Request, why string) {
	if r.URL.Path == "/livez" {
		_, _ = io.WriteString(w, "ok\n") // an error here means that the client left
		return
	}
	p := errs.Find(errs.NoCluster)
	p.Detail = why
	w.Header().Set("Retry-After", "1")
	if strings.Contains(r.Header.Get("Accept"), "json") {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(p.Status)
		_ = json.NewEncoder(w).Encode(p)
		return
	}
	http.Error(w, p.Title+": "+p.Detail+"\nhint: "+p.Hint, p.Status)
}
