package client

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"pontoon/api"
)

// An endpoint can stand for several members: it may be a load balancer, a Kubernetes Service, or a name with several
// addresses. Only a new connection can then reach another member, so the client must abandon connections that do not
// work.

const (
	// pingTimeout is how long an HTTP/2 connection may be silent before it is pinged, and then before it is closed.
	// A lock with defaultTTL has 5.7 s for a renewal, which leaves time for another connection.
	pingTimeout = 2 * time.Second

	// connectTimeout limits a dial and a TLS handshake, which both continue after their request has ended.
	connectTimeout = 10 * time.Second
	// addressTimeout limits a dial if the name has another address to try.
	addressTimeout = 500 * time.Millisecond
)

// newTransports returns the transport for most requests, and the one for streamed bodies.
//
// A request that times out closes its HTTP/1.1 connection, but only pings reveal a dead HTTP/2 connection. On a slow
// link, a ping would wait behind a large upload, which cannot be retried. So each upload gets its own connection,
// without pings.
func newTransports(config *tls.Config) (requests, uploads *http.Transport) {
	d := &dialer{lookup: net.DefaultResolver.LookupHost, connect: new(net.Dialer).DialContext}
	if config != nil {
		config = config.Clone()
		config.NextProtos = []string{"h2", "http/1.1", api.DirectProtocol}
	}
	newTransport := func() *http.Transport {
		return &http.Transport{
			DialContext:         d.dial,
			TLSClientConfig:     config.Clone(),
			TLSHandshakeTimeout: connectTimeout,
			ForceAttemptHTTP2:   true,
			DisableCompression:  true,
			MaxIdleConnsPerHost: 64,
			IdleConnTimeout:     time.Minute,
		}
	}

	requests = newTransport()
	requests.HTTP2 = &http.HTTP2Config{SendPingTimeout: pingTimeout, PingTimeout: pingTimeout}
	uploads = newTransport()
	uploads.DisableKeepAlives = true
	return requests, uploads
}

// dialer connects to one of the addresses of a name. net.Dialer would wait at least 2 s for each address, which is too
// long for a lock. It would also keep returning to a first address whose member accepts connections but is unavailable.
type dialer struct {
	lookup  func(ctx context.Context, host string) ([]string, error)
	connect func(ctx context.Context, network, address string) (net.Conn, error)
	next    atomic.Uint64 // the address to start with, modulo their number
}

func (d *dialer) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	ips, err := d.lookup(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}

	first := d.next.Add(1) - 1
	count := uint64(len(ips))
	for i := range count {
		timeout := addressTimeout
		if i == count-1 {
			timeout = connectTimeout
		}
		limited, cancel := context.WithTimeout(ctx, timeout)
		conn, err = d.connect(limited, network, net.JoinHostPort(ips[(first+i)%count], port))
		cancel()
		if err == nil {
			d.next.Add(i) // the next dial starts after this address
			break
		}
	}
	return conn, err
}
