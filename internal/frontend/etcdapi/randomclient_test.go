//go:build long

package etcdapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"pontoon/api"
	"pontoon/internal/base/wait"
)

// This file contains the clients of TestRandomClients.

// Values of randomClient.protocol.
const (
	overGRPC  = "gRPC"
	overJSON  = "JSON"
	overHTTP1 = "HTTP/1.1"
	overHTTP2 = "HTTP/2"
)

// Values of randomClient.habit.
const (
	readsPromptly = "reads promptly"
	readsSlowly   = "reads slowly"
	pauses        = "pauses between messages"
	leavesUnread  = "leaves streams unread"
	freezes       = "freezes"
	cancels       = "cancels"
)

const (
	slowRate     = 1 << 20   // bytes per second per connection; far above the minimum
	socketBuffer = 128 << 10 // bytes
)

// randomClient makes several calls at once. With gRPC and HTTP/2, they share a connection.
type randomClient struct {
	s               *scenario
	protocol, habit string
	token           string
	calls           []randomCall

	rpc    *grpc.ClientConn // nil for other protocols
	web    *http.Transport
	dials  atomic.Int64
	frozen sync.RWMutex // locked while the client reads nothing
}

// randomCall is a watch, or a list if key is empty.
type randomCall struct {
	delay  time.Duration // before the call
	length int           // of the list
	key    string
	offset int64 // The start of the watch, relative to the current revision. Zero means no start revision.
}

// received is a message in any protocol.
type received struct {
	keys      int     // of a list
	created   int64   // the revision at which a watch was created
	revisions []int64 // of the events
}

// receiver returns the next message of a call. Its errors are those of gRPC, and io.EOF if a watch must be resumed.
type receiver func() (received, error)

func listPrefix(length int) string { return fmt.Sprintf("list/%d/", length) }

func (s *scenario) addClient(habit string) {
	r := s.rand
	c := &randomClient{s: s, habit: habit, token: pick(r, s.tokens...)}
	c.protocol = pick(r, overGRPC, overGRPC, overGRPC, overJSON, overHTTP1, overHTTP2)
	calls := 1
	if c.sharesConn() {
		calls = pick(r, 1, 4, 12)
	}
	if c.sharesConn() && len(s.clients) == 0 {
		calls = 24 // enough to fill a budget
	}
	for range calls {
		call := randomCall{delay: time.Duration(r.IntN(2000)) * time.Millisecond}
		if r.IntN(4) == 0 {
			call.length = pick(r, listLengths...)
		} else {
			call.key = pick(r, watchedKeys...)
			call.offset = pick[int64](r, 0, -300, 1, 20)
		}
		if c.usesHTTPAPI() {
			call.offset = min(call.offset, 1) // the HTTP API rejects later revisions
		}
		c.calls = append(c.calls, call)
	}
	c.connect(pick(r, 64<<10, 64<<10, 1<<20))
	s.clients = append(s.clients, c)
	s.t.Logf("%v: %v", c, c.calls)
}

func (c *randomClient) String() string {
	return fmt.Sprintf("the %s client with the token %q that %s", c.protocol, c.token, c.habit)
}

func (c *randomClient) sharesConn() bool   { return c.protocol == overGRPC || c.protocol == overHTTP2 }
func (c *randomClient) usesHTTPAPI() bool  { return c.protocol == overHTTP1 || c.protocol == overHTTP2 }
func (c *randomClient) stopsReading() bool { return c.habit == leavesUnread || c.habit == freezes }

// connect creates the transport. window is the flow-control window of each stream, in bytes.
func (c *randomClient) connect(window int) {
	if c.protocol == overGRPC {
		var err error
		c.rpc, err = grpc.NewClient("passthrough:"+c.s.etcdAddr,
			grpc.WithContextDialer(c.dial),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithStaticStreamWindowSize(int32(window)),
			grpc.WithStaticConnWindowSize(pick[int32](c.s.rand, 64<<10, 16<<20)),
		)
		if err != nil {
			c.s.t.Fatal(err)
		}
		c.s.t.Cleanup(func() { c.rpc.Close() })
		return
	}
	c.web = &http.Transport{
		DialContext:     func(ctx context.Context, _, addr string) (net.Conn, error) { return c.dial(ctx, addr) },
		MaxConnsPerHost: 1,
		Protocols:       new(http.Protocols),
		HTTP2:           &http.HTTP2Config{MaxReceiveBufferPerStream: window},
	}
	c.web.Protocols.SetUnencryptedHTTP2(c.sharesConn())
	c.web.Protocols.SetHTTP1(!c.sharesConn())
	c.s.t.Cleanup(c.web.CloseIdleConnections)
}

func (c *randomClient) dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	c.dials.Add(1)
	return link{conn, c}, conn.(*net.TCPConn).SetReadBuffer(socketBuffer)
}

// link is a connection that is as slow as its client.
type link struct {
	net.Conn
	client *randomClient
}

func (l link) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p[:min(len(p), 32<<10)])
	l.client.frozen.RLock()
	defer l.client.frozen.RUnlock()
	if l.client.habit == readsSlowly {
		time.Sleep(time.Duration(n) * time.Second / slowRate)
	}
	return n, err
}

// freeze stops reading the connection during the first call, until ctx ends.
func (c *randomClient) freeze(ctx context.Context) {
	wait.Sleep(ctx, c.calls[0].delay)
	c.frozen.Lock()
	defer c.frozen.Unlock()
	<-ctx.Done()
}

// stayBusy keeps reading a short list on a shared connection, until ctx ends. The connection then does not count as
// frozen, so only the rule for unread streams can close it.
func (c *randomClient) stayBusy(ctx context.Context) {
	for c.sharesConn() && wait.Sleep(ctx, 100*time.Millisecond) == nil {
		err := c.list(ctx, randomCall{length: shortList})
		if err != nil && ctx.Err() == nil && !c.stopsReading() {
			c.s.t.Errorf("%v got %v for a short list, want success", c, err)
			return
		}
	}
}

// misbehave makes a call without reading all of it. The member may refuse or end such a call, so errors are ignored.
func (c *randomClient) misbehave(ctx context.Context, call randomCall) {
	wait.Sleep(ctx, call.delay)
	if c.stopsReading() {
		_, _ = c.open(ctx, call, c.startOf(call))
		return
	}
	for wait.Sleep(ctx, 100*time.Millisecond) == nil {
		brief, cancel := context.WithCancel(ctx)
		time.AfterFunc(call.delay/100, cancel)
		next, err := c.open(brief, call, c.startOf(call))
		for err == nil {
			_, err = next()
		}
	}
}

// check makes a call, and checks everything that it receives.
func (c *randomClient) check(ctx context.Context, call randomCall) {
	wait.Sleep(ctx, call.delay)
	var err error
	if call.key != "" {
		err = c.watch(ctx, call)
	} else {
		err = c.list(ctx, call)
		for errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) { // a read waits for memory only until its timeout
			err = c.list(ctx, call)
		}
	}
	if err != nil {
		c.s.t.Errorf("%v could not complete %+v: %v", c, call, err)
	}
}

func (c *randomClient) list(ctx context.Context, call randomCall) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	next, err := c.open(ctx, call, 0)
	if err != nil {
		return err
	}
	got, err := next()
	if err == nil && got.keys != call.length {
		return fmt.Errorf("got %d keys, want %d", got.keys, call.length)
	}
	return err
}

func (c *randomClient) startOf(call randomCall) int64 {
	if call.offset == 0 {
		return 0
	}
	return max(c.s.Changes().Revision()+call.offset, 1)
}

// watchPosition is how far a watch has progressed.
type watchPosition struct {
	next int64 // The first revision that is still needed. Zero means the one after the watch is created.
	live bool  // The watch needed no history when it was created.
}

// watch follows a key until after the load. It resumes when the HTTP API tells it to, and starts over if it
// needs a part of the history that is gone.
func (c *randomClient) watch(ctx context.Context, call randomCall) error {
	at := watchPosition{next: c.startOf(call)}
	for {
		err := c.follow(ctx, call, &at)
		mayOverflow := c.s.shortQueues && call.key != idleKey
		switch {
		case err == nil, ctx.Err() != nil:
			return err
		case errors.Is(err, rpctypes.ErrGRPCCompacted):
			neededHistory := !at.live || mayOverflow
			if !neededHistory || at.next > c.s.Changes().ForEtcd().Compacted() {
				return fmt.Errorf("a compaction ended the watch at revision %d, although it had missed nothing", at.next)
			}
			at = watchPosition{}
		case c.usesHTTPAPI() && (err == io.EOF || mayOverflow):
			at.live = false
		default:
			return err
		}
	}
}

// follow reads one stream of a watch, and checks that it delivers each change once and in order.
func (c *randomClient) follow(ctx context.Context, call randomCall, at *watchPosition) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	next, err := c.open(ctx, call, at.next)
	for err == nil {
		var got received
		got, err = next()
		if got.created > 0 {
			at.next = cmp.Or(at.next, got.created+1)
			at.live = at.next > got.created
		}
		for _, revision := range got.revisions {
			if want := c.s.nextChange(call.key, at.next-1); revision != want {
				c.s.t.Errorf("%v got revision %d for %+v, want %d", c, revision, call, want)
				return nil
			}
			at.next = revision + 1
			if end := c.s.loadEnd.Load(); end > 0 && revision > end {
				return nil
			}
		}
	}
	return err
}

// open starts a call, which lasts until ctx ends. start is the first revision of a watch, or zero.
func (c *randomClient) open(ctx context.Context, call randomCall, start int64) (receiver, error) {
	prefix := listPrefix(call.length)
	list := &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix))}
	watch := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
		CreateRequest: &pb.WatchCreateRequest{Key: []byte(call.key), StartRevision: start},
	}}
	switch isList := call.key == ""; {
	case c.protocol == overGRPC && isList:
		return c.openGRPC(ctx, pb.KV_Range_FullMethodName, list, &pb.RangeResponse{})
	case c.protocol == overGRPC:
		return c.openGRPC(ctx, pb.Watch_Watch_FullMethodName, watch, &pb.WatchResponse{})
	case c.protocol == overJSON && isList:
		return c.openJSON(ctx, "/v3/kv/range", list)
	case c.protocol == overJSON:
		return c.openJSON(ctx, "/v3/watch", watch)
	case isList:
		return c.openHTTP(ctx, "/v1/kv?prefix="+prefix)
	case start == 0:
		return c.openHTTP(ctx, "/v1/watch?key="+call.key)
	}
	return c.openHTTP(ctx, fmt.Sprintf("/v1/watch?key=%s&from=%d", call.key, start))
}

func (c *randomClient) openGRPC(ctx context.Context, method string, request, response proto.Message) (receiver, error) {
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, c.token)
	stream, err := c.rpc.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
	if err != nil {
		return nil, err
	}
	next := func() (received, error) {
		if err := stream.RecvMsg(response); err != nil {
			return received{}, err
		}
		if list, ok := response.(*pb.RangeResponse); ok {
			return received{keys: len(list.Kvs)}, nil
		}
		return fromWatch(response.(*pb.WatchResponse))
	}
	return next, stream.SendMsg(request)
}

func fromWatch(r *pb.WatchResponse) (got received, _ error) {
	switch {
	case r.CompactRevision > 0:
		return got, rpctypes.ErrGRPCCompacted
	case r.Canceled:
		return got, errors.New(r.CancelReason)
	case r.Created:
		got.created = r.Header.Revision
	}
	for _, e := range r.Events {
		got.revisions = append(got.revisions, e.Kv.ModRevision)
	}
	return got, nil
}

func (c *randomClient) openJSON(ctx context.Context, path string, request proto.Message) (receiver, error) {
	resp, err := c.send(ctx, http.MethodPost, c.s.etcdAddr+path, protojson.Format(request))
	if err != nil {
		return nil, err
	}
	in := json.NewDecoder(resp.Body)
	return func() (received, error) {
		var message struct {
			Kvs    []struct{}
			Result json.RawMessage
		}
		if err := in.Decode(&message); err != nil || message.Result == nil {
			return received{keys: len(message.Kvs)}, err
		}
		var r pb.WatchResponse
		if err := protojson.Unmarshal(message.Result, &r); err != nil {
			return received{}, err
		}
		return fromWatch(&r)
	}, nil
}

func (c *randomClient) openHTTP(ctx context.Context, target string) (receiver, error) {
	resp, err := c.send(ctx, http.MethodGet, c.s.httpAddr+target, "")
	if err != nil {
		return nil, err
	}
	in := json.NewDecoder(resp.Body)
	isNewWatch := strings.HasPrefix(target, "/v1/watch")
	return func() (got received, err error) {
		if isNewWatch {
			isNewWatch = false
			got.created, err = strconv.ParseInt(resp.Header.Get("Kv-Revision"), 10, 64)
			return got, err
		}
		var message struct {
			api.Change
			Items []struct{}
		}
		if err := in.Decode(&message); err != nil {
			return got, err
		}
		if message.Compacted {
			return got, rpctypes.ErrGRPCCompacted
		}
		got.keys = len(message.Items)
		for _, e := range message.Events {
			got.revisions = append(got.revisions, e.Entry.ModRevision)
		}
		return got, nil
	}, nil
}

// send returns a response with status 200, whose body is closed when ctx ends.
func (c *randomClient) send(ctx context.Context, method, target, body string) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, method, "http://"+target, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if c.token != "" {
		r.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.web.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { resp.Body.Close() })
	switch resp.StatusCode {
	case http.StatusOK:
		return resp, nil
	case http.StatusGone:
		return nil, rpctypes.ErrGRPCCompacted
	case http.StatusTooManyRequests:
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
	return nil, errors.New(resp.Status)
}
