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

// healthCall is a request for the status or for health checks. These calls must work when nothing else does, so they
// need no slot. Some wait for the raft loop, or for the read that /readyz tries, but only for a moment, and never
// longer than the request's deadline.
type healthCall struct {
	req    *frontend.Request
	opt    *options
	out    *response
	health frontend.Health
}

func newHealthCall(c *Call) healthCall {
	return healthCall{req: &c.req, opt: &c.opt, out: &c.out, health: c.api.backend}
}

func (c healthCall) status() error {
	ctx, cancel := c.req.WithDeadline()
	defer cancel()

	var st api.Status
	if c.opt.has(optMember) {
		id, _ := parseMemberID(c.opt.text(optMember)) // options.parse has checked it
		var err error
		st, err = c.health.MemberStatus(ctx, id)
		if err != nil {
			return err
		}
	} else {
		st = c.health.Status(ctx)
	}
	if st.Peers == nil {
		st.Peers = []api.Peer{}
	}
	return c.out.writeJSON(http.StatusOK, st)
}

func (c healthCall) live() error  { return c.writeChecks(c.health.Live) }
func (c healthCall) ready() error { return c.writeChecks(c.health.Checks) }

// writeChecks responds with a report of the checks.
func (c healthCall) writeChecks(checks func(context.Context) []frontend.Check) error {
	ctx, cancel := c.req.WithDeadline()
	defer cancel()
	status, text := frontend.ReportChecks(checks(ctx), c.opt.isOn(optVerbose))
	c.out.header().Set("Content-Type", plainText)
	c.out.safetyHeaders()
	c.out.writeHeader(status)
	_, _ = io.WriteString(c.out.w, text) // an error means that the client has left
	return nil
}

func serveOpenAPI(c *Call) error {
	c.out.writeJSONBytes(http.StatusOK, api.OpenAPI)
	return nil
}

func serveMetrics(c *Call) error {
	c.out.delegate(c.api.metricsHandler, c.r)
	return nil
}

func serveConsole(c *Call) error {
	c.out.delegate(c.api.console, c.r)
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
