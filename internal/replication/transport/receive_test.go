package transport

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/testing/poll"
)

// These tests send requests to the peer port that no healthy member sends.

// send sends a request as member 2, and returns the status and the first bytes of the response. head contains
// additional headers.
func (e *end) send(t *testing.T, method, path string, head map[string]string, body io.Reader) (status int, text string) {
	t.Helper()
	resp, err := http.DefaultTransport.RoundTrip(e.request(t, method, path, 2, head, body))
	if err != nil {
		t.Fatalf("no response: %v", err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, 400))
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, strings.TrimSpace(string(b))
}

func (e *end) post(t *testing.T, path string, body io.Reader) (status int, text string) {
	t.Helper()
	return e.send(t, http.MethodPost, path, nil, body)
}

func marshal(t *testing.T, m *raftpb.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func size(n int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(n)) }

// snapshotHead returns what precedes a snapshot file: a message, after its length.
func snapshotHead(t *testing.T, typ raftpb.MessageType) []byte {
	t.Helper()
	b := marshal(t, &raftpb.Message{Type: typ.Enum(), From: new(uint64(2)), To: new(uint64(1)), Term: new(uint64(1))})
	return append(size(len(b)), b...)
}

func TestRejectedRequests(t *testing.T) {
	t.Parallel()
	e := newEnd(t, 1)
	const stream = "/raft/stream/msgapp/"
	garbage := strings.Repeat("\xff\x00garbage", 100)
	head := func(name, value string) map[string]string { return map[string]string{name: value} }
	for _, x := range []struct {
		name, method, path string
		head               map[string]string
		body               io.Reader
		want               int
	}{
		{"garbage", "POST", "/raft", nil, strings.NewReader(garbage), 400},
		{"an empty message", "POST", "/raft", nil, nil, 400},
		{"a wrong method", "GET", "/raft", nil, nil, 421},
		{"another cluster", "POST", "/raft", head("X-Etcd-Cluster-ID", "1234"), strings.NewReader(garbage), 412},
		{"a stream of another cluster", "GET", stream + "2", head("X-Etcd-Cluster-ID", "1234"), nil, 412},
		{"a snapshot of another cluster", "POST", "/raft/snapshot", head("X-Etcd-Cluster-ID", "1234"), nil, 412},
		{"no cluster", "POST", "/raft", head("X-Etcd-Cluster-ID", ""), strings.NewReader(garbage), 412},
		{"a version of letters", "POST", "/raft", head("X-Server-Version", "abc"), strings.NewReader(garbage), 400},
		{"a version of two numbers", "GET", stream + "2", head("X-Server-Version", "3.7"), nil, 400},
		{"a minimum version of letters", "POST", "/raft/snapshot", head("X-Min-Cluster-Version", "a.b.c"), nil, 400},
		{"an old version", "POST", "/raft", head("X-Server-Version", "2.0.0"), strings.NewReader(garbage), 412},
		{"a huge message", "POST", "/raft", nil, bytes.NewReader(make([]byte, maxMessageBytes+1)), 400},
		{"a huge message without a length", "POST", "/raft", nil, io.LimitReader(zeros{}, maxMessageBytes+1), 400},
		{"a stream of this member itself", "GET", stream + "1", nil, nil, 404},
		{"a stream without an ID", "GET", stream + "xyz", nil, nil, 404},
		{"an unknown kind of stream", "GET", "/raft/stream/xyz/2", nil, nil, 404},
		{"a stream with POST", "POST", stream + "2", nil, strings.NewReader(garbage), 421},
		{"a stream of a removed member", "GET", stream + types.ID(66).String(), nil, nil, 410},
		{"a message of a removed member", "POST", "/raft", head("X-Server-From", types.ID(66).String()), nil, 403},
		{"a snapshot of garbage", "POST", "/raft/snapshot", nil, strings.NewReader(garbage), 400},
		{"an empty snapshot", "POST", "/raft/snapshot", nil, nil, 400},
		{"a snapshot without a snapshot message", "POST", "/raft/snapshot", nil,
			bytes.NewReader(snapshotHead(t, raftpb.MsgHeartbeat)), 400},
		{"a snapshot message without a file", "POST", "/raft", nil, bytes.NewReader(snapshotHead(t, raftpb.MsgSnap)[8:]), 400},
		{"an unknown path", "GET", "/raft/xyz", nil, nil, 421},
		{"a lease renewal from etcd", "POST", "/leases", nil, nil, 421},
		{"the root", "GET", "/", nil, nil, 421},
	} {
		t.Run(x.name, func(t *testing.T) {
			if status, text := e.send(t, x.method, x.path, x.head, x.body); status != x.want {
				t.Errorf("status %d %q, want %d", status, text, x.want)
			}
		})
	}
	if messages, files := len(e.node.received), len(e.node.files); messages+files > 0 {
		t.Errorf("the node received %d messages and %d snapshots", messages, files)
	}
}

// The members of a cluster that was replaced are told to exit, but not by a member whose own cluster is down.
func TestFormerMembersAreStopped(t *testing.T) {
	t.Parallel()
	e := newEnd(t, 1)
	e.node.table.Store(&membership.Table{
		ClusterID: uint64(e.ClusterID),
		Members:   []membership.Member{{ID: 1}, {ID: 2}},
		Removed:   []uint64{3},
		Continues: []uint64{5},
	})
	for _, x := range []struct {
		cluster, member string
		noLeader        bool
		want            int
	}{
		{cluster: "5", member: "2", want: 410},
		{cluster: "5", member: "3", want: 410},
		{cluster: "5", member: "2", noLeader: true, want: 412},
		{cluster: "5", member: "3", noLeader: true, want: 412},
		{cluster: "5", member: "4", want: 412},
		{cluster: "9", member: "2", want: 412},
	} {
		e.node.noLeader.Store(x.noLeader)
		head := map[string]string{"X-Etcd-Cluster-ID": x.cluster, "X-Server-From": x.member}
		if status, text := e.send(t, "GET", "/raft/stream/message/"+x.member, head, nil); status != x.want {
			t.Errorf("%+v: status %d %q", x, status, text)
		}
	}
}

// A request that is larger than anything a member sends is rejected before it uses much memory.
func TestLargeRequestsAreBounded(t *testing.T) {
	e := newEnd(t, 1)
	allocated := func(f func()) int64 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		f()
		runtime.ReadMemStats(&after)
		return int64(after.TotalAlloc - before.TotalAlloc)
	}
	tiny := bytes.Repeat([]byte{7<<3 | 2, 0}, maxFields+1) // entries of two bytes
	for _, x := range []struct {
		name, path string
		body       []byte
		limit      int64
	}{
		{"too many entries", "/raft", tiny, int64(16 * len(tiny))},
		{"messages in a message", "/raft", bytes.Repeat([]byte{14<<3 | 2, 0}, maxFields), 32 << 20},
		{"a snapshot message of 2^63 bytes", "/raft/snapshot", binary.BigEndian.AppendUint64(nil, 1<<63), 2 << 20},
		{"a snapshot message of 60 MiB", "/raft/snapshot", size(60 << 20), 2 << 20},
		{"a truncated snapshot message", "/raft/snapshot", append(size(1<<20), 1), 4 << 20},
	} {
		if used := allocated(func() {
			if status, text := e.post(t, x.path, bytes.NewReader(x.body)); status != 400 {
				t.Errorf("%s: the response is %d %s, want 400", x.name, status, text)
			}
		}); used > x.limit {
			t.Errorf("%s: %d bytes were allocated, want at most %d", x.name, used, x.limit)
		}
	}
}

// The message before a snapshot is held in memory, so one that is too large is rejected even if it is valid.
func TestSnapshotMessageIsBounded(t *testing.T) {
	e := newEnd(t, 1)
	for padding, want := range map[int]int{maxSnapMessageBytes - 100: 204, maxSnapMessageBytes: 400} {
		m := &raftpb.Message{Type: raftpb.MsgSnap.Enum(), From: new(uint64(2)), To: new(uint64(1))}
		m.Context = make([]byte, padding)
		b := marshal(t, m)
		body := bytes.NewReader(append(size(len(b)), b...))
		w := httptest.NewRecorder()
		e.Handler(nil).ServeHTTP(w, e.request(t, http.MethodPost, "/raft/snapshot", 2, nil, body))
		if w.Code != want {
			t.Errorf("the response to a message of %d bytes is %d %s, want %d", len(b), w.Code, w.Body, want)
		}
	}
}

// The numbers of concurrent large messages and of concurrent snapshots are limited. Small messages are not affected.
func TestConcurrentRequestsAreBounded(t *testing.T) {
	e := newEnd(t, 1)
	large := make([]byte, largeMessageBytes+1)
	for _, x := range []struct {
		path  string
		begin []byte
		limit int
		slots chan struct{}
	}{
		{"/raft", large, maxLargeMessages, e.large},
		{"/raft/snapshot", snapshotHead(t, raftpb.MsgSnap), maxSnapshots, e.snapshots},
	} {
		var open sync.WaitGroup
		var bodies []*io.PipeWriter
		for range x.limit {
			r, w := io.Pipe()
			open.Go(func() { e.post(t, x.path, r) })
			if _, err := w.Write(x.begin); err != nil {
				t.Fatal(err)
			}
			bodies = append(bodies, w)
		}
		post := func() int { status, _ := e.post(t, x.path, bytes.NewReader(large)); return status }
		// An earlier post could take the slot of one of the open requests, which would then be rejected.
		poll.Until(t, "the limit of "+x.path, func() bool { return len(x.slots) == x.limit })
		if status := post(); status != http.StatusServiceUnavailable {
			t.Errorf("%s at the limit: %d", x.path, status)
		}
		small := &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: new(uint64(2)), To: new(uint64(1))}
		if status, text := e.post(t, "/raft", bytes.NewReader(marshal(t, small))); status != 204 {
			t.Errorf("a small message meanwhile: %d %s", status, text)
		}
		for _, w := range bodies {
			w.Close()
		}
		open.Wait()
		if status := post(); status != 400 {
			t.Errorf("%s afterwards: %d", x.path, status)
		}
		for len(e.node.files) > 0 {
			<-e.node.files
		}
	}
}

// rafthttp would create a metric for each sender that a message names.
func TestMessagesCreateNoMetrics(t *testing.T) {
	e := newEnd(t, 1)
	const sender = 0xbad0bad
	for typ := raftpb.MessageType(-1); typ < 30; typ++ {
		m := &raftpb.Message{Type: typ.Enum(), From: new(uint64(sender)), To: new(uint64(1)), Term: new(uint64(1))}
		if status, text := e.post(t, "/raft", bytes.NewReader(marshal(t, m))); status != 204 && status != 400 {
			t.Errorf("the response to a message of type %v is %d %s, want 204 or 400", typ, status, text)
		}
	}
	families, err := prometheus.DefaultGatherer.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if s := fmt.Sprint(f); strings.Contains(s, types.ID(sender).String()) {
			t.Errorf("a metric has the sender of a message: %s", s)
		}
	}
}

// A joining member that waits for its first snapshot has no member table for others.
func TestQueryWithoutData(t *testing.T) {
	if status, _ := newEnd(t, 1).send(t, http.MethodGet, InfoPath, nil, nil); status != http.StatusServiceUnavailable {
		t.Errorf("status %d", status)
	}
}

// A member's certificate gives access only in its own name, and no longer after the member was removed. Each request is
// checked, because its connection may be older than the removal.
func TestCertificateMustMatchSender(t *testing.T) {
	const removed = "66"
	e := newEndWith(t, 1, Config{Log: zap.NewNop(), CheckID: func(cert *x509.Certificate, id uint64) error {
		if cert.Subject.CommonName != fmt.Sprint(id) {
			return errors.New("another member")
		}
		return nil
	}})
	handler := e.Handler(map[string]http.HandlerFunc{"/own": func(http.ResponseWriter, *http.Request) {}})
	hex := func(id string) string {
		n, err := strconv.Atoi(id)
		if err != nil {
			t.Fatal(err)
		}
		return types.ID(n).String()
	}
	for _, x := range []struct {
		method, path, cert, as string
		want                   int
	}{
		{"POST", "/own", "2", "2", 200},
		{"POST", "/own", "2", "1", 401},
		{"POST", "/own", "2", "0", 401},
		{"POST", "/own", removed, "1", 401},
		{"POST", "/own", removed, removed, 403},
		{"POST", "/raft", removed, "1", 401},
		{"POST", "/raft", removed, removed, 403},
		{"POST", "/raft/snapshot", removed, "1", 401},
		{"GET", "/raft/stream/message/" + hex("3"), "2", "2", 401},
		{"GET", "/raft/stream/message/" + hex(removed), removed, "2", 410},
	} {
		req := httptest.NewRequest(x.method, x.path, nil)
		for name, value := range map[string]string{
			"X-Etcd-Cluster-ID": "7", "X-Server-Version": version, "X-Server-From": hex(x.as),
		} {
			req.Header.Set(name, value)
		}
		cert := &x509.Certificate{Subject: pkix.Name{CommonName: x.cert}}
		req.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, req)
		if w.Code != x.want {
			t.Errorf("%s %s as member %s with the certificate of member %s: %d %s, want %d",
				x.method, x.path, x.as, x.cert, w.Code, w.Body, x.want)
		}
	}
}

// A message that began to arrive before its sender was removed is rejected. It could contain a write for another member.
func TestMessageOfMemberRemovedMeanwhile(t *testing.T) {
	e := newEnd(t, 1)
	b := marshal(t, &raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(uint64(3)), To: new(uint64(1))})
	body, w := io.Pipe()
	status := make(chan int)
	go func() { code, _ := e.post(t, "/raft", body); status <- code }()
	poll.Until(t, "the request to be accepted", func() bool {
		e.mu.RLock()
		defer e.mu.RUnlock()
		return e.mu.peers[2] != nil
	})
	e.node.table.Store(&membership.Table{ClusterID: 7, Removed: []uint64{2}})
	if _, err := w.Write(b); err != nil {
		t.Fatal(err)
	}
	w.Close()
	if code := <-status; code != http.StatusBadRequest || len(e.node.received) > 0 {
		t.Errorf("status %d; the node received %d messages", code, len(e.node.received))
	}
}

// Only a request from a member of another cluster is a claim, and only for a member that has never had a peer.
func TestClaims(t *testing.T) {
	alone := []membership.Member{{ID: 1}}
	for _, x := range []struct {
		name          string
		table         membership.Table
		cluster, from string
		want          bool
	}{
		{"a member of another cluster", membership.Table{Members: alone}, "9", "2", true},
		{"a member of this cluster", membership.Table{Members: alone}, "7", "2", false},
		{"no cluster", membership.Table{Members: alone}, "", "2", false},
		{"no sender", membership.Table{Members: alone}, "9", "", false},
		{"no table yet", membership.Table{}, "9", "2", false},
		{"a peer", membership.Table{Members: []membership.Member{{ID: 1}, {ID: 3}}}, "9", "2", false},
		{"a former peer", membership.Table{Members: alone, Removed: []uint64{3}}, "9", "2", false},
		{"after a swap or a recovery", membership.Table{Members: alone, Continues: []uint64{5}}, "9", "2", false},
	} {
		claimed := false
		e := newEndWith(t, 1, Config{Log: zap.NewNop(), Claimed: func(uint64) { claimed = true }})
		e.node.table.Store(&x.table)
		req := httptest.NewRequest(http.MethodPost, "/raft", nil)
		req.Header.Set("X-Etcd-Cluster-ID", x.cluster)
		req.Header.Set("X-Server-From", x.from)
		e.Handler(nil).ServeHTTP(httptest.NewRecorder(), req)
		if claimed != x.want {
			t.Errorf("%s: the request counts as a claim: %v, want %v", x.name, claimed, x.want)
		}
	}
}

// The handshake may admit a server that is not a member, but that server must not get the member table.
func TestInfoRequiresCertificateOfMember(t *testing.T) {
	e := newEndWith(t, 1, Config{Log: zap.NewNop(), CheckMember: func(cert *x509.Certificate) error {
		if cert.Subject.CommonName != "member" {
			return errors.New("not a member")
		}
		return nil
	}})
	e.node.table.Store(&membership.Table{Members: []membership.Member{{ID: 1}}})
	for name, want := range map[string]int{"member": http.StatusOK, "printer": http.StatusUnauthorized} {
		for _, path := range []string{InfoPath, "/raft/probing"} {
			req := httptest.NewRequest(http.MethodGet, path, nil)
			req.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Subject: pkix.Name{CommonName: name}}}}
			w := httptest.NewRecorder()
			e.Handler(nil).ServeHTTP(w, req)
			if w.Code != want {
				t.Errorf("GET %s with the certificate of a %s: %d, want %d", path, name, w.Code, want)
			}
		}
	}
}
