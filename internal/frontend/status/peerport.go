package status

import (
	"context"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/wait"
)

// peerPortUnprotected reports whether clients must authenticate even though anyone can act as a member. A member that
// has a certificate accepts plaintext from peers only with --insecure, and then requires no tokens either.
func (r *Reporter) peerPortUnprotected() bool {
	cfg := r.o.Config
	acceptsAllClients := cfg.Secure() && cfg.Insecure
	return cfg.PeerPortExposed() && !acceptsAllClients && r.o.Data.NeedsToken()
}

// MonitorPeerPort logs a warning whenever the peer port becomes unprotected, until ctx ends. It is not a logging.Task
// because a failing task changes the health verdict, and a firewall may already protect the port.
func (r *Reporter) MonitorPeerPort(ctx context.Context) {
	if !r.o.Config.PeerPortExposed() {
		return
	}
	warned := false
	for wait.Sleep(ctx, time.Second) == nil {
		unprotected := r.peerPortUnprotected()
		if unprotected && !warned {
			r.o.Log.Warn(config.PeerPortAdvice, zap.String("address", r.o.Config.ListenPeer))
		}
		warned = unprotected
	}
}
