package etcdapi

import (
	"slices"
	"testing"
	"time"

	"pontoon/internal/data/kv"
)

func TestLeasesAreListedByExpiry(t *testing.T) {
	n := serve(t)
	n.do(t, kv.Command{Op: kv.OpGrant, Lease: 4, TTL: 100 * time.Second})
	n.pass(50 * time.Second)
	for id, seconds := range map[int64]time.Duration{1: 70, 2: 30, 3: 60} {
		n.do(t, kv.Command{Op: kv.OpGrant, Lease: id, TTL: seconds * time.Second})
	}
	resp, err := n.server.services.lease.LeaseLeases(directCall(t), nil)
	if err != nil {
		t.Fatal(err)
	}
	var got []int64
	for _, l := range resp.Leases {
		got = append(got, l.ID)
	}
	if want := []int64{2, 4, 3, 1}; !slices.Equal(got, want) {
		t.Errorf("the leases are in the order %v, want %v", got, want)
	}
}
