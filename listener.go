package main

import (
	"context"
	"crypto/tls"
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

	"go.uber.org/zap"

	"pontoon/internal/base/identity"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/replication/transport"
)

// Limits of the APIs.
const (
	maxExports     = 8         // concurrent exports, each of which holds a clone of the data; more get 429
	maxTxnBytes    = 4 << 20   // body of a transaction
	maxClientBytes = 256 << 20 // for requests in progress, and again for unread responses; more get 429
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
	if s.clientListener, err = s.listenClients(s.cfg.ListenClient, s.cfg.ClientFlag, nil); err != nil {
		return err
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

// listenClients opens a port for clients, with TLS if this member has a certificate. adapt changes the TLS settings; it
// may be nil.
func (s *server) listenClients(addr, flag string, adapt func(*tls.Config) *tls.Config) (net.Listener, error) {
	l, err := conns.Listen(addr, flag, s.clientConns)
	if err != nil || s.clientID == nil {
		return l, err
	}
	settings := s.clientID.ClientPortTLS()
	if adapt != nil {
		settings = adapt(settings)
	}
	return identity.Listen(l, settings, s.cfg.Insecure, s.clientConns/4, zap.NewNop()), nil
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
	cfg, log := &s.cfg, s.log
	limits := frontend.Limits{
		MaxKeyBytes: cfg.MaxKeyBytes, MaxValueBytes: cfg.MaxValueBytes, MaxTxnBytes: maxTxnBytes,
		DefaultTimeout: cfg.DefaultTimeout, MaxTimeout: cfg.MaxTimeout,
		MaxConns: s.clientConns, MaxInFlight: cfg.MaxInFlight, MaxExports: maxExports,
		Memory: access.NewMemory(cfg.CapBuffer(maxClientBytes)), MaxHeap: cfg.MaxHeap(), AbortLog: logging.Sampled(log),
	}
	rules := s.access()
	if cfg.AuditLog != "" {
		if s.audit, err = os.OpenFile(cfg.AuditLog, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600); err != nil {
			return fmt.Errorf("audit log: %w; fix --audit-log", err)
		}
		rules.Audit = s.disk.KeepReserve(s.audit)
	}
	counts, gathered := httpapi.NewMetrics(reg, rules), prometheus.Gatherers{s.tr, reg}
	handler := httpapi.New(s.store, s.store.handlers(), limits, rules, counts, gathered, log)
	s.addPort(transport.NewServer(s.peerHandler(), log), s.peerListener, rules)
	s.ports = append(s.ports, port{conns.NewServer(handler, log), s.clientListener, true})
	if cfg.ListenHealth != "" {
		health, err := httpapi.ListenHealth(cfg.ListenHealth)
		if err != nil {
			return err
		}
		open := access.OpenPort(cfg.ListenHealth, cfg.KnownHosts())
		s.addPort(httpapi.NewHealthServer(s.store, limits, counts, gathered, log), health, open)
	}
	if cfg.ListenEtcd != "" {
		l, err := s.listenClients(cfg.ListenEtcd, "--listen-etcd", etcdapi.TLS)
		if err != nil {
			return err
		}
		s.store.SetEtcdURL(cfg.EtcdURL(l.Addr()))
		s.ports = append(s.ports, port{etcdapi.New(cfg.ID, s.store, rules, limits, log), l, true})
	}
	return nil
}

// access returns the rules for admitting clients. With certificates from another authority, there is no root token: a
// client's certificate can contain the name of its token instead.
func (s *server) access() *access.Access {
	a := &access.Access{Tokens: s.store, Log: s.log}
	if s.clientID == nil {
		a.Hosts, a.Local = s.cfg.KnownHosts(), !s.cfg.Insecure
		return a
	}
	a.Root, a.Cluster, a.Trusts, a.Open = s.clientID.Tokens, s.cfg.ClusterToken, s.clientID.Trusts, s.cfg.Insecure
	if a.Open {
		a.Hosts = s.cfg.KnownHosts()
	}
	return a
}

// peerHandler serves the peer port: raft's messages, and the requests that the transport does not handle itself.
func (s *server) peerHandler() http.Handler {
	return s.tr.Handler(map[string]http.HandlerFunc{"GET " + status.Path: s.store.ServePeer, "POST " + join.Path: s.serveJoin})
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
