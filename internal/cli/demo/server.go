package demo

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync/atomic"
	"time"

	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/console"
)

// server serves the web console, to which it adds the counter, and buttons that stop and start members. It forwards
// all other requests to a running member, so that the page works while other members are stopped.
//
// The members do not know that they are in a demo. Only the supervisor can stop them, and only on requests that have
// the token. Other users and pages of other origins do not know it: it is in the console's address, after the #, which
// browsers do not send. Because other users may see the command line of the browser, the address there has a code
// instead, which works once.
type server struct {
	*supervisor
	token string
	code  atomic.Pointer[string]
	home  atomic.Uint32 // the member that gets the requests, as an index modulo the number of members
	proxy httputil.ReverseProxy
	page  http.Handler
}

func newServer(s *supervisor) *server {
	x := &server{supervisor: s, token: rand.Text(), page: console.DemoHandler()}
	x.newCode()
	x.proxy = httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			// dial chooses the member, which checks the original Host and Origin.
			r.Out.URL.Scheme = "http"
			r.Out.URL.Host = "member"
		},
		Transport:     &http.Transport{DialContext: x.dial},
		FlushInterval: -1, // for watches
		ErrorLog:      log.New(io.Discard, "", 0),
	}
	return x
}

// newCode returns a code that can be exchanged for the token once. It replaces the previous one.
func (s *server) newCode() string {
	code := rand.Text()
	s.code.Store(&code)
	return code
}

// dial connects to the same member as the last time, or to the next one that is running.
func (s *server) dial(ctx context.Context, network, _ string) (conn net.Conn, err error) {
	var d net.Dialer
	addresses := s.ports.clients()
	for range addresses {
		home := s.home.Load()
		if conn, err = d.DialContext(ctx, network, addresses[int(home)%len(addresses)]); err == nil {
			return conn, nil
		}
		s.home.CompareAndSwap(home, home+1)
	}
	return nil, err
}

func (s *server) serve(l net.Listener) error {
	protected := access.OpenPort(l.Addr().String(), nil).RejectWebPages(s)
	h := http.Server{Handler: protected, ReadHeaderTimeout: 10 * time.Second, ErrorLog: s.proxy.ErrorLog}
	return h.Serve(l)
}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
	switch path := r.URL.Path; {
	case strings.HasPrefix(path, "/demo/"):
		s.control(w, r)
	case isRead && (path == "/" || strings.HasPrefix(path, "/ui/")):
		s.page.ServeHTTP(w, r)
	default:
		s.proxy.ServeHTTP(w, r)
	}
}

// state is the response to all requests of demo.js.
type state struct {
	Token   string   `json:"token,omitempty"`   // only after a login
	Problem string   `json:"problem,omitempty"` // why the request failed
	Count   int64    `json:"count"`             // last acknowledged value of the counter
	Leader  uint64   `json:"leader"`            // 0 if unknown
	Members int      `json:"members"`           // three, unless the user has removed some
	Stopped []uint64 `json:"stopped"`           // members that are not running
	Outage  uint64   `json:"outage"`            // the member that stopped last, or 0 if none has stopped
	Summary string   `json:"summary"`           // how long writes paused then; empty while they are still paused
	Failure string   `json:"failure,omitempty"` // why writes fail
	Lost    bool     `json:"lost"`              // an acknowledged write was lost
}

func (s *server) control(w http.ResponseWriter, r *http.Request) {
	var done state
	request := r.Method + " " + r.URL.Path
	act, known := map[string]func() string{
		"POST /demo/login": func() string {
			done.Token = s.token
			return ""
		},
		"GET /demo/state":  func() string { return "" },
		"POST /demo/stop":  s.stopLeader,
		"POST /demo/start": s.startStopped,
	}[request]
	given := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	isLogin := request == "POST /demo/login"
	switch {
	case !known:
		http.NotFound(w, r)
		return
	case !s.allows(given, isLogin):
		http.Error(w, "open the address that pontoon demo printed", http.StatusForbidden)
		return
	}

	ran := s.do(func() {
		done.Problem = act()
		s.describe(&done)
	})
	if !ran {
		http.Error(w, "the demo has ended", http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(done) // fails if the client has disconnected
}

// allows reports whether given is the token or, for a login, the code.
func (s *server) allows(given string, login bool) bool {
	if login {
		if code := s.code.Load(); code != nil && given == *code {
			return s.code.CompareAndSwap(code, nil)
		}
	}
	return subtle.ConstantTimeCompare([]byte(given), []byte(s.token)) == 1
}

// describe sets the fields that do not depend on the request.
func (s *supervisor) describe(to *state) {
	to.Count = s.count
	to.Leader = s.leader
	to.Lost = s.lost
	to.Outage = s.outage.member
	to.Summary = s.outage.summary()
	to.Members = len(s.members)
	if errors.Is(s.failure, context.DeadlineExceeded) {
		to.Failure = "the members did not respond in time"
	} else if s.failure != nil {
		to.Failure = s.failure.Error()
	}
	to.Stopped = []uint64{}
	for _, m := range s.stoppedMembers() {
		to.Stopped = append(to.Stopped, m.id)
	}
}

// stopLeader kills the leader. It returns why it could not, or "".
func (s *supervisor) stopLeader() string {
	for _, m := range s.members {
		if m.id == s.leader && m.running {
			m.stopped = true
			s.leader = 0 // until a write has succeeded again
			if err := m.process.Kill(); err != nil {
				return err.Error()
			}
			return ""
		}
	}
	return "There is no leader now"
}

// startStopped starts the members that are not running. It returns why it could not, or "".
func (s *supervisor) startStopped() string {
	for _, m := range s.stoppedMembers() {
		if err := s.restart(m); err != nil {
			return err.Error()
		}
	}
	return ""
}
