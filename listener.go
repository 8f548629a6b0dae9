package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"pontoon/internal/frontend"
	"pontoon/internal/frontend/etcdapi"
	"pontoon/internal/frontend/httpapi"
	"pontoon/internal/frontend/status"
	"pontoon/internal/replication/join"

	"pontoon/internal/base/config"
	"pontoon/internal/base/identity"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/metrics"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/replication/transport"
)

// port is an address and the server that responds there.
type port struct {
	portServer
	listener net.Listener
	clients  bool // requests are completed before this member stops
}

// portServer has the methods that http.Server and the servers of both APIs have in common.
type portServer interface {
	Serve(net.Listener) error
	Shutdown(context.Context) error
	Close() error
}

// listen opens the ports for clients and peers.
func (s *server) listen() (err error) {
	if s.cfg.ListenClient != "" {
		all, err := conns.ListenAll([]config.Endpoint{s.cfg.HTTPPort()}, s.clientConns, s.clientID.ClientPortTLS(), s.cfg.Insecure, s.log)
		if err != nil {
			return err
		}
		s.clientListener = all[0]
	}
	if s.peerListener, err = listenPeer(s.cfg.ListenPeer, s.cfg.PeerFlag, s.peerConns); err != nil || s.peerID == nil {
		return err
	}
	s.members = identity.NewMembers(&s.cfg, s.table)
	peers := identity.Listen(s.peerListener, s.peerID.PeerPortTLS(s.members.Check),
		s.cfg.Insecure, s.peerConns/4, logging.RateLimited(s.log))
	s.peerListener = peers
	s.peerTLS.Store(peers)
	return nil
}

// listenHealth opens the ports for health checks and metrics.
func (s *server) listenHealth() ([]net.Listener, error) {
	return conns.ListenAll(s.cfg.HealthPorts(), conns.HealthSlots, etcdapi.TLS(s.clientID.ClientPortTLS()), false, s.log)
}

// listenPeer opens the peer port. Its connections time out when they make no progress. Only the handlers limit the
// total duration of a request, because a snapshot may take a long time.
func listenPeer(addr, flag string, maxConns int) (net.Listener, error) {
	l, err := transport.Listen(addr)
	if err != nil {
		return nil, conns.ListenError(err, addr, flag)
	}
	b := conns.NewBoundedListener(l, maxConns)
	b.Wrap = func(c net.Conn, release func()) net.Conn {
		return transport.Conn(&conns.SlotConn{Conn: c, Release: release})
	}
	return b, nil
}

// listenDebug opens the port for Go profiles. They expose all data and cost time, so neither clients nor peers get
// them.
func (s *server) listenDebug() error {
	if s.cfg.ListenDebug == "" {
		return nil
	}
	l, err := net.Listen("tcp", s.cfg.ListenDebug)
	if err != nil {
		return conns.ListenError(err, s.cfg.ListenDebug, "--listen-debug")
	}
	s.addPort(httpapi.NewDebugServer(), l, access.OpenPort(s.cfg.ListenDebug, s.cfg.KnownHosts()))
	return nil
}

// addPort adds a port other than those of the two APIs, and keeps web pages from using it.
func (s *server) addPort(h *http.Server, l net.Listener, rules *access.Access) {
	h.Handler = rules.Guard(h.Handler)
	s.ports = append(s.ports, port{h, l, false})
}

// addServers sets up what is served on each port: the HTTP API, etcd's API, health checks, and requests from peers.
func (s *server) addServers(reg *prometheus.Registry) (err error) {
	cfg := &s.cfg
	log := s.log
	limits := frontend.Limits{
		MaxKeyBytes:    cfg.MaxKeyBytes,
		MaxValueBytes:  cfg.MaxValueBytes,
		MaxTxnBytes:    config.MaxTxnBytes,
		DefaultTimeout: cfg.DefaultTimeout,
		MaxTimeout:     cfg.MaxTimeout,
		MaxConns:       s.clientConns,
		MaxInFlight:    cfg.MaxInFlight,
		MaxExports:     config.MaxExports,
		Memory:         access.NewMemory(cfg.CapBuffer(config.MaxClientBytes)),
		MaxHeap:        cfg.MaxHeap(),
		AbortLog:       logging.Sampled(log),
	}
	rules := access.New(cfg, s.clientID, s.store, log)
	if cfg.AuditLog != "" {
		if s.audit, err = os.OpenFile(cfg.AuditLog, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600); err != nil {
			return fmt.Errorf("audit log: %w; fix --audit-log", err)
		}
		rules.Audit = s.disk.KeepReserve(s.audit)
	}
	counts := httpapi.NewMetrics(reg, rules)
	gathered := prometheus.Gatherers{s.tr, reg}
	if cfg.ListenEtcd != "" {
		gathered[1] = metrics.WithEtcdNames(reg)
	}
	s.addPort(transport.NewServer(s.peerHandler(), log), s.peerListener, rules)
	if s.clientListener != nil {
		handler := httpapi.New(s.store, s.store.handlers(), limits, rules, counts, gathered, log)
		s.ports = append(s.ports, port{conns.NewServer(handler, log), s.clientListener, true})
	}
	health, err := s.listenHealth()
	if err != nil {
		return err
	}
	probes := frontend.Probes{Live: s.store.Live, Ready: s.store.Checks, Full: s.store.Full}
	for i, e := range cfg.HealthPorts() {
		s.addPort(httpapi.NewHealthServer(probes, metrics.Handler(gathered), log), health[i], access.OpenPort(e.Addr, cfg.KnownHosts()))
	}
	return s.addEtcdServer(rules, limits, etcdapi.Monitoring{Registry: reg, Handler: metrics.Handler(gathered), Public: cfg.AsEtcd})
}

// addEtcdServer opens the ports of etcd's API. They are opened last, so this member then knows all its URLs.
func (s *server) addEtcdServer(rules *access.Access, limits frontend.Limits, m etcdapi.Monitoring) error {
	all, err := conns.ListenAll(s.cfg.EtcdPorts(), s.clientConns, etcdapi.TLS(s.clientID.ClientPortTLS()), s.cfg.Insecure, s.log)
	if err != nil {
		return err
	}
	s.self = s.cfg.Announcement(s.clientListener, all)
	s.store.SetSelf(s.self)
	if len(all) > 0 {
		api := etcdapi.New(s.cfg.ID, s.store, rules, limits, m, s.log)
		for _, l := range all {
			s.ports = append(s.ports, port{api, l, true})
		}
	}
	return nil
}

// peerHandler serves the peer port: raft's messages, and the requests that the transport does not handle itself.
func (s *server) peerHandler() http.Handler {
	return s.tr.Handler(map[string]http.HandlerFunc{
		"GET " + status.Path:      s.store.ServePeer,
		"POST " + join.Path:       s.serveJoin,
		"POST " + join.LogEndPath: s.serveLogEnd,
	})
}

// serveLogEnd compares the log of a sole voter that is starting with this member's, and responds with the commit index.
func (s *server) serveLogEnd(w http.ResponseWriter, r *http.Request) {
	var end join.LogEnd
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<10)).Decode(&end); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if err := s.node.runOnLoop(r.Context(), func() { s.node.rules.CompareLog(end.Member, end.Last) }); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	s.tr.WriteInfo(w, r)
}

// serveJoin adds a new member to the member table if necessary, and responds with the table.
func (s *server) serveJoin(w http.ResponseWriter, r *http.Request) {
	var req join.Request
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<10)).Decode(&req)
	if err == nil {
		_, err = s.node.changeMembers(r.Context(), req.Change())
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	s.tr.WriteInfo(w, r)
}

// table returns the member table, which is empty until this member knows its cluster.
func (s *server) table() *membership.Table {
	if n := s.running.Load(); n != nil {
		return n.Table()
	}
	return &membership.Table{}
}

func trimAddr(l net.Listener) string { return strings.Replace(l.Addr().String(), "[::]", "*", 1) }
