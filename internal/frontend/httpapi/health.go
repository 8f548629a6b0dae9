package httpapi

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/pprof"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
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
	var err error
	if !c.opt.has(optMember) {
		st = c.api.b.Status(ctx)
	} else if st, err = c.api.b.MemberStatus(ctx, c.opt.member); err != nil {
		return err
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

func (c *Call) getMetrics() error { return c.delegate(c.api.metrics) }
func (c *Call) getConsole() error { return c.delegate(c.api.console) }

// delegate lets another handler write the whole response.
func (c *Call) delegate(h http.Handler) error {
	rec := statusRecorder{ResponseWriter: c.w, status: http.StatusOK}
	h.ServeHTTP(&rec, c.r)
	c.status = rec.status
	return nil
}

func (c *Call) getLive() error  { return c.writeChecks(c.api.b.Live) }
func (c *Call) getReady() error { return c.writeChecks(c.api.b.Checks) }

// writeChecks responds with a report of the checks.
func (c *Call) writeChecks(checks func(context.Context) []frontend.Check) error {
	ctx, cancel := c.req.WithDeadline()
	defer cancel()
	status, text := frontend.ReportChecks(checks(ctx), c.opt.verbose)
	c.w.Header()["Content-Type"] = headerPlainText
	c.safetyHeaders()
	c.writeHeader(status)
	_, _ = io.WriteString(c.w, text) // an error means that the client has left
	return nil
}

// statusRecorder records the status that another handler sends, for the metrics.
type statusRecorder struct {
	http.ResponseWriter
	status int
}

func (s *statusRecorder) WriteHeader(status int) {
	s.status = status
	s.ResponseWriter.WriteHeader(status)
}

func (s *statusRecorder) Unwrap() http.ResponseWriter { return s.ResponseWriter }

// ListenHealth opens the port for NewHealthServer.
func ListenHealth(addr string) (net.Listener, error) {
	return conns.Listen(addr, "--listen-health", conns.HealthSlots)
}

// ServeStarting serves the health port until stop is called, while the member is loading its data or waiting to join.
// The member reports that it is live, so that a supervisor does not restart it, but not ready. Nothing is served if
// addr is empty.
func ServeStarting(addr string, hosts []string, log *zap.Logger) (stop func(), err error) {
	if addr == "" {
		return func() {}, nil
	}
	l, err := ListenHealth(addr)
	if err != nil {
		return nil, err
	}
	s := conns.NewHTTP1Server(access.OpenPort(addr, hosts).Guard(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/livez" {
			http.Error(w, "this member is starting; see its log", http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ok\n") // an error means that the client has left
	})), log)
	go func() { _ = s.Serve(l) }()                     // ends with stop
	return func() { _, _ = s.Close(), l.Close() }, nil // s does not close l if it has not started yet
}

// NewHealthServer returns a server for just /livez, /readyz and /metrics. It requires no token, and serves only
// HTTP/1.1, so that the number of connections limits the number of requests.
func NewHealthServer(
	b Backend, l frontend.Limits, m *httpMetrics, gather prometheus.Gatherer, log *zap.Logger,
) *http.Server {
	everybody := &access.Access{Tokens: b, Log: log, Root: func() []string { return nil }, Open: true}
	all := New(b, Handlers{}, l, everybody, m, gather, log)
	return conns.NewHTTP1Server(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		path, _ := rawPath(r)
		isHealth := slices.Contains([]string{"/livez", "/readyz", "/metrics"}, path)
		if !isHealth || r.Method != http.MethodGet && r.Method != http.MethodHead {
			http.Error(w, "this port serves only GET /livez, /readyz and /metrics", http.StatusNotFound)
			return
		}
		r.Header.Del("Authorization") // so that an expired token is not rejected
		all.ServeHTTP(w, r)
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
