package main

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/pprof"
	"strings"

	"go.uber.org/zap"

	"pontoon/internal/access"
	"pontoon/internal/config"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/identity"
	"pontoon/internal/logging"
	"pontoon/internal/membership"
	"pontoon/internal/transport"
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
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	local := access.Access{Hosts: s.cfg.KnownHosts()}
	s.ports = append(s.ports, port{&http.Server{Handler: local.OnlyHosts(mux)}, l, false})
	return nil
}

// table returns the member table, which is empty until this member knows its cluster.
func (s *server) table() *membership.Table {
	if n := s.running.Load(); n != nil {
		return n.Table()
	}
	return &membership.Table{}
}

// shareConnections sets how many connections clients and peers may open, depending on the open-file limit.
func (s *server) shareConnections() error {
	files, err := config.FileLimit()
	if err != nil {
		return err
	}
	ports := 1 // for clients; they share the descriptors
	if s.cfg.ListenEtcd != "" {
		ports++
	}
	s.clientConns, s.peerConns = config.SplitFileLimit(s.cfg.MaxConns*ports, files)
	if s.clientConns /= ports; s.clientConns < min(s.cfg.MaxConns, 1000) { // more is enough for most
		s.log.Warn("fewer client connections than --max-connections: the open-file limit is too low; raise it (ulimit -n)",
			zap.Int("connections", s.clientConns), zap.Int("asked", s.cfg.MaxConns))
	}
	return nil
}

func trimAddr(l net.Listener) string { return strings.Replace(l.Addr().String(), "[::]", "*", 1) }
