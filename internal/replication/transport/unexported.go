package transport

import (
	"reflect"

	"github.com/xiang90/probing"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// usePools makes rafthttp open all its connections with c. It must be called after Start, which sets the same fields,
// and before AddPeer, which starts the goroutines that read them.
//
// It sets unexported fields, because rafthttp's public API cannot do this. As of etcd 3.7, Transport.Start builds its
// own round trippers and probers from the fields TLSInfo and DialTimeout, and nothing returns or replaces them. Neither
// field accepts a dialer or a resolver, or gives access to requests. Pontoon needs that access to cache addresses
// (resolver), mark its requests (pool), notice refused connections (streamDialer) and cancel snapshots (snapshot.go).
// The remaining hooks, net.DefaultResolver and the proxy variables, would affect the whole process.
//
// TestRafthttpFields fails if an upgrade of rafthttp changes these fields.
func (l *link) usePools(c PeerClient) {
	// Each periodic request has its own pool. Otherwise, two simultaneous requests would open another connection.
	l.posts = c.newPool()
	l.calls = c.newPool()

	// Both of rafthttp's probers would send the same request, so one prober is shared. It keeps a POST connection open.
	prober := probing.NewProber(l.posts)

	setUnexported(&l.Transport, "streamRt", streamDialer{pool: c.newPoolWithoutReuse(), link: l})
	setUnexported(&l.Transport, "streamProber", prober)
	setUnexported(&l.Transport, "pipelineRt", l)
	setUnexported(&l.Transport, "pipelineProber", prober)
}

// setUnexported sets a field of t. It panics if the field does not exist or cannot hold the value.
func setUnexported(t *rafthttp.Transport, name string, value any) {
	field := reflect.ValueOf(t).Elem().FieldByName(name)
	// Package reflect refuses to set an unexported field, except through a new pointer to its address.
	writable := reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
	writable.Set(reflect.ValueOf(value))
}
