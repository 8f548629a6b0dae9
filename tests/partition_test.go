//go:build linux

package tests

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"testing"

	"google.golang.org/grpc"
)

// This is TestProcessTransactions with a leader that is separated from the other members, but not from its clients.
func TestProcessTransactionsPartitioned(t *testing.T) {
	t.Parallel()
	s := newNetCluster(t, 3, "--listen-etcd", "0.0.0.0:2381")
	s.start(s.ids()...)
	fromHub := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		return s.web.Transport.(*http.Transport).DialContext(ctx, "tcp", addr)
	})
	w := &listClients{t: t}
	for _, id := range s.ids() {
		w.addMember(s.nodes[id], fmt.Sprintf("10.2.0.%d:2381", id), fromHub)
	}
	x := &chaos{netCluster: s}
	w.runDuring(func() {
		leader := s.leader()
		alone, others := []int{leader}, s.others(leader)
		x.whileCut(append(routes(alone, others), routes(others, alone)...), func() {
			x.waitForNewLeader(leader, others)
			w.waitForMore(300)
		})
		s.nodes[leader].ready()
		w.waitForMore(300)
	})
}
