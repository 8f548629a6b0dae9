package httpapi

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/pprof"
	"sync"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/conns"
)

// These calls must work when nothing else does, so they need no slot. Some wait for the raft loop, or for the read that
// /readyz tries, but only for a moment, and never longer than the request's deadline.

func (c *Call) getStatus() error {
	ctx, cancel := c.req.WithDeadline()
	defer cancel()

	var st api.Status
	if c.opt.has(optMember) {
		var err error
		st, err = c.api.backend.MemberStatus(ctx, c.opt.member)
		if err != nil {
			return err
		}
	} else {
		st = c.api.backend.Status(ctx)
	}
	if st.Peers == nil {
		st.Peers = []api.Peer{}
	}
	return c.writeJSON(http.StatusOK, st)
}

func (c *Call) getOpenAPI() error {
	c.writeJSONBytes(http.StatusOK, api.OpenAPI)
	return nil
}

func (c *Call) getMetrics() error { return c.delegate(c.api.metricsHandler) }
func (c *Call) getConsole() error { return c.delegate(c.api.console) }

// delegate lets another handler write the whole response.
func (c *Call) delegate(h http.Handler) error {
	recorder := &statusRecorder{ResponseWriter: c.w, status: http.StatusOK}
	h.ServeHTTP(recorder, c.r)
	c.status = recorder.status
	return nil
}

// statusRecorder records the status of a response.
type statusRecorder struct {
	http.ResponseWriter
	status int
}

func (r *statusRecorder) WriteHeader(status int) {
	r.status = status
	r.ResponseWriter.WriteHeader(status)
}

func (c *Call) getLive() error  { return c.writeChecks(c.api.backend.Live) }
func (c *Call) getReady() error { return c.writeChecks(c.api.backend.Checks) }

// writeChecks responds with a report of the checks.
func (c *Call) writeChecks(checks func(context.Context) []frontend.Check) error {
	ctx, cancel := c.req.WithDeadline()
	defer cancel()
	status, text := frontend.ReportChecks(checks(ctx), c.opt.isOn(optVerbose))
	c.w.Header().Set("Content-Type", plainText)
	c.safetyHeaders()
	c.WriteHeader(status)
	_, _ = io.WriteString(c.w, text) // an error means that the client has left
	return nil
}

// ServeStarting serves the health ports until stop is called, while the member is loading its data or waiting to join.
// The member reports that it is live, so that a supervisor does not restart it, but not ready.
func ServeStarting(ports []net.Listener, hosts []string, log *zap.Logger) (stop func()) {
	starting := errors.New("this member is starting; see its log")
	probes := frontend.Probes{
		Live:  func(context.Context) []frontend.Check { return nil },
		Ready: func(context.Context) []frontend.Check { return []frontend.Check{{Name: "started", Err: starting}} },
		Full:  func() bool { return false },
	}
	noMetrics := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, starting.Error(), http.StatusServiceUnavailable)
	})
	s := NewHealthServer(probes, noMetrics, log)
	s.Handler = (&access.Access{Hosts: hosts}).RejectWebPages(s.Handler)

	var serving sync.WaitGroup
	for _, l := range ports {
		serving.Go(func() { _ = s.Serve(l) }) // ends with stop
	}
	return func() {
		_ = s.Close()
		serving.Wait() // Serve closes its listener, even if it starts only now; the port is free once it has returned
	}
}

// NewHealthServer returns a server for just the health checks and /metrics. It requires no token, and serves only
// HTTP/1.1, so that the number of connections limits the number of requests.
func NewHealthServer(probes frontend.Probes, metrics http.Handler, log *zap.Logger) *http.Server {
	return conns.NewHTTP1Server(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isGet := r.Method == http.MethodGet || r.Method == http.MethodHead
		if isGet && r.URL.Path == "/metrics" {
			metrics.ServeHTTP(w, r)
		} else if !isGet || !probes.Serve(w, r) {
			http.Error(w, "this port serves only GET /livez, /readyz, /health and /metrics", http.StatusNotFound)
		}
	}), log)
}

// NewDebugServer returns a server for Go's profiles. It requires no token.
func NewDebugServer() *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return &http.Server{Handler: mux}
}
