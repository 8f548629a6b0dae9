//go:build long && linux

package stress

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"pontoon/tests/internal/harness"
)

var (
	attackDuration = flag.Duration("attack.duration", 10*time.Second, "TestAttack: how long to attack")
	attackSeed     = flag.Uint64("attack.seed", 1, "TestAttack: selects the attacks")
	attackOnly     = flag.String("attack.only", "", "TestAttack: only the attacks whose names contain this `text`")
)

// intruder is a malicious client of a secured member. See overload_test.go for attacks on members without credentials.
type intruder struct {
	ports         []string   // addresses: the client port, and that of etcd's API
	none, reader  string     // tokens: without any rights, and with read access to a/
	until         time.Time  // end of the attack
	rand          *rand.Rand // each goroutine has its own
	large, nested string     // messages that need much more memory after they are decoded: for gRPC, and as JSON
}

// newIntruder returns an intruder without a target. It creates its tokens through admin.
func newIntruder(admin *harness.Process) (a intruder) {
	a.none, a.reader = admin.CreateToken("none", ""), admin.CreateToken("reader", `{"prefix":"a/","access":"read"}`)
	a.large = grpcMessage(strings.Repeat("\x0a\x00", 1<<20-100))
	a.nested = `{"compare":[{}` + strings.Repeat(",{}", 900_000) + `]}`
	return a
}

// intrusions are the attacks of a single intruder, by name. Each keeps its connections open for up to five seconds.
var intrusions = map[string]func(*intruder){
	"connections that send nothing": func(a *intruder) {
		for range 100 {
			if c, err := net.DialTimeout("tcp", a.port(), time.Second); err == nil {
				defer c.Close()
			}
		}
		a.hold()
	},
	"HTTP/2 connections that send nothing": func(a *intruder) {
		a.sendAndHold(20, a.port, "h2", http2Start)
	},
	"HTTP/2 responses that nobody reads": func(a *intruder) {
		// GET https://x/v1/kv. The cookie stays in the table of the connection, where one byte refers to it.
		get := "\x82\x87\x04\x06/v1/kv\x01\x01x"
		cookie := "\x40\x06cookie\x7f" + string([]byte{(3900-127)&127 | 128, (3900 - 127) >> 7}) + strings.Repeat("~", 3900)
		text := http2Start + http2Frame(1, 5, 1, get+cookie)
		for stream := uint32(3); stream < 480; stream += 2 {
			text += http2Frame(1, 5, stream, get+strings.Repeat("\xbe", 14))
		}
		a.sendAndHold(40, a.port, "h2", text)
	},
	"messages that grow when they are decoded": func(a *intruder) {
		token, json := pick(a.rand, []string{"", a.none}), a.rand.IntN(2) == 0
		a.together(5, func() {
			if json {
				a.post("/v3/kv/txn", token, "application/json", a.nested)
			} else {
				a.post("/etcdserverpb.KV/Txn", token, "application/grpc", a.large)
			}
		})
	},
	"imports of many short lines": func(a *intruder) {
		lines := strings.Repeat(`{"key":"a","value":"x"}`+"\n", 160_000)
		a.together(5, func() { a.post("/v1/kv?atomic=true", a.none, "", lines) })
	},
	"rejected transactions with large keys": func(a *intruder) {
		put := fmt.Sprintf(`{"put":{"value":"","key_b64":%q}}`, base64.StdEncoding.EncodeToString(make([]byte, 4000)))
		for range 20 {
			a.post("/v1/txn", a.none, "", `{"then":[`+put+strings.Repeat(","+put, 127)+`]}`)
		}
	},
	"large responses that nobody reads": func(a *intruder) {
		get := "GET /v1/kv?prefix=a/ HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer " + a.reader + "\r\n\r\n"
		a.sendAndHold(20, a.clientPort, "http/1.1", strings.Repeat(get, 50))
	},
	"HTTP/2 headers that never end": func(a *intruder) {
		fields := "\x40\x01a\x00" + strings.Repeat("\xbe", 1900) // the same one again and again
		a.sendAndHold(40, a.port, "h2", http2Start+http2Frame(1, 0, 1, "\x82\x87\x84\x01\x01x"+fields))
	},
	"headers with many fields": func(a *intruder) {
		head := "POST /v1/txn HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n"
		a.sendAndHold(40, a.port, "http/1.1", head+strings.Repeat("a:\r\n", 12_000)+"\r\n")
	},
	"bodies that never arrive": func(a *intruder) {
		const rest = " HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n"
		a.sendAndHold(100, a.port, "http/1.1", "POST /v1/txn"+rest, "POST /v3/kv/txn"+rest, "POST /v3/cluster/member/list"+rest)
	},
	"floods of HTTP/2 frames": func(a *intruder) {
		request := "\x82\x87\x84\x01\x01x"
		a.flood("h2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"+http2Frame(4, 0, 0, ""), pick(a.rand, []func(i uint32) string{
			func(uint32) string { return http2Frame(6, 0, 0, "12345678") }, // ping
			func(uint32) string { return http2Frame(4, 0, 0, "") },         // settings
			func(i uint32) string {
				return http2Frame(1, 5, 2*i+1, request) + http2Frame(3, 0, 2*i+1, "\x00\x00\x00\x08")
			},
		}))
	},
	"floods of requests without a token": func(a *intruder) {
		a.flood("http/1.1", "", func(uint32) string { return "GET /v1/kv HTTP/1.1\r\nHost: x\r\n\r\n" })
	},
	"watches with long keys": func(a *intruder) {
		field := func(text string) string { return string(binary.AppendUvarint([]byte{0x0a}, uint64(len(text)))) + text }
		message := field(field("a/" + strings.Repeat("x", 1<<20)))
		messages := strings.Repeat(grpcMessage(message), 10)
		a.together(5, func() { a.post("/etcdserverpb.Watch/Watch", a.reader, "application/grpc", messages) })
	},
	"gRPC responses that nobody reads": func(a *intruder) {
		key, end := []byte("a/"), []byte("a0")
		past := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{
			RequestRange: &pb.RangeRequest{Key: key, RangeEnd: end, Revision: 30},
		}}
		watch := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key, RangeEnd: end, StartRevision: 2}}
		a.sendAndHold(10, a.etcdPort, "h2", http2Start+pick(a.rand, []string{
			a.calls("KV/Range", &pb.RangeRequest{Key: []byte("a/small")}),
			a.calls("KV/Range", &pb.RangeRequest{Key: key, RangeEnd: end}),
			a.calls("KV/RangeStream", &pb.RangeRequest{Key: key, RangeEnd: end}),
			a.calls("KV/Txn", &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{past}, 100)}),
			a.calls("Watch/Watch", &pb.WatchRequest{RequestUnion: watch}),
		}))
	},
	"small gRPC requests that need much memory": func(a *intruder) {
		get := func(key, end string) *pb.RequestOp {
			r := &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end), Limit: 9_000}
			return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
		}
		repeat := func(op *pb.RequestOp, n int) *pb.TxnRequest {
			return &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{op}, n)}
		}
		nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: repeat(get("a/", ""), 30)}}
		a.sendAndHold(10, a.etcdPort, "h2", http2Start+pick(a.rand, []string{
			a.calls("KV/Txn", repeat(nested, 45)),
			a.calls("KV/Txn", repeat(get("a/many/", "a/many0"), 1)),
			a.calls("Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true}),
		}))
	},
	"watches that nobody reads": func(a *intruder) {
		body := `{"create_request":{"key":"YS8=","range_end":"YTA=","start_revision":1}}`
		a.sendAndHold(20, a.etcdPort, "http/1.1", fmt.Sprintf(
			"POST /v3/watch HTTP/1.1\r\nHost: x\r\nAuthorization: %s\r\nContent-Length: %d\r\n\r\n%s", a.reader, len(body), body))
	},
}

// http2Start opens an HTTP/2 connection on which the server cannot send any data, because the client's window is 0
// bytes.
var http2Start = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + http2Frame(4, 0, 0, "\x00\x04\x00\x00\x00\x00") + http2Frame(4, 1, 0, "")

func http2Frame(kind, flags byte, stream uint32, data string) string {
	n := len(data)
	head := []byte{byte(n >> 16), byte(n >> 8), byte(n), kind, flags}
	return string(binary.BigEndian.AppendUint32(head, stream)) + data
}

// calls returns the frames of 500 identical calls to etcd's API, with the token that can read.
func (a *intruder) calls(method string, request proto.Message) string {
	field := func(name, value string) string {
		return fmt.Sprintf("\x00%c%s%c%s", len(name), name, len(value), value)
	}
	headers := "\x83\x87\x01\x01x" + field(":path", "/etcdserverpb."+method) + // POST https://x
		field("content-type", "application/grpc") + field("token", a.reader)
	message, _ := proto.Marshal(request) // it fails only for invalid strings
	var frames strings.Builder
	for stream := uint32(1); stream < 1000; stream += 2 {
		frames.WriteString(http2Frame(1, 4, stream, headers) + http2Frame(0, 1, stream, grpcMessage(string(message))))
	}
	return frames.String()
}

// sendAndHold opens n connections to ports, sends one of the texts on each, and keeps them open without reading.
func (a *intruder) sendAndHold(n int, port func() string, protocol string, texts ...string) {
	for range n {
		if c := a.connect(port(), protocol); c != nil {
			defer c.Close()
			_ = c.SetWriteDeadline(time.Now().Add(5 * time.Second))
			_, _ = io.WriteString(c, pick(a.rand, texts))
		}
	}
	a.hold()
}

// grpcMessage adds the length to an encoded message.
func grpcMessage(m string) string {
	return string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(m)))) + m
}

func pick[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

func (a *intruder) port() string       { return pick(a.rand, a.ports) }
func (a *intruder) clientPort() string { return a.ports[0] }
func (a *intruder) etcdPort() string   { return a.ports[1] }

// hold waits, so that the open connections use memory for a while.
func (a *intruder) hold() {
	<-time.After(min(time.Until(a.until), time.Duration(a.rand.IntN(5000))*time.Millisecond))
}

// together runs f several times concurrently.
func (a *intruder) together(times int, f func()) {
	var wg sync.WaitGroup
	for range times {
		wg.Go(f)
	}
	wg.Wait()
}

// connect opens a TLS connection. It returns nil if the member does not accept it: there may be too many.
func (a *intruder) connect(addr, protocol string) net.Conn {
	d := tls.Dialer{
		NetDialer: &net.Dialer{Timeout: time.Second},
		Config:    &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}},
	}
	c, err := d.Dial("tcp", addr)
	if err != nil {
		return nil
	}
	return c
}

// flood sends messages for up to five seconds, on several connections, and discards the responses.
func (a *intruder) flood(protocol, start string, message func(i uint32) string) {
	var text strings.Builder
	for i := range uint32(10_000) {
		text.WriteString(message(i))
	}
	addr, until := a.port(), time.Now().Add(5*time.Second)
	a.together(2, func() {
		for time.Now().Before(until) && time.Now().Before(a.until) {
			c := a.connect(addr, protocol)
			if c == nil {
				return
			}
			_ = c.SetDeadline(until)
			go func() { _, _ = io.Copy(io.Discard, c) }()
			_, _ = io.WriteString(c, start+text.String())
			_ = c.Close()
		}
	})
}

// post sends a request and reads the response, if there is one.
func (a *intruder) post(path, token, contentType, body string) {
	addr, protocol := a.ports[0], "http/1.1"
	if contentType != "" {
		addr = a.ports[1]
	}
	if contentType == "application/grpc" {
		protocol = "h2"
	}
	t := &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}}, ForceAttemptHTTP2: protocol == "h2",
	}
	defer t.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+addr+path, strings.NewReader(body))
	if err != nil {
		panic(err) // panic: the path is constant
	}
	r.Header = http.Header{"Content-Type": {contentType}, "Te": {"trailers"}, "Authorization": {"Bearer " + token}}
	if resp, err := t.RoundTrip(r); err == nil {
		_, _ = io.Copy(io.Discard, bufio.NewReader(resp.Body))
		_ = resp.Body.Close()
	}
}

// Malicious clients attack a member that has 512 MiB of memory, in random combinations. The member survives, and at
// least 99 % of the requests of a well-behaved client succeed within a second.
func TestAttack(t *testing.T) {
	s := harness.NewCluster(t, 1, "--disk-reserve", "0")
	root := s.RootToken(s.NewSecret())
	p := s.SpawnInShell(1, limitMemory(t, 512<<20))
	p.WaitReady()
	good := p.As(root)
	a := newIntruder(good)
	a.ports = []string{harness.Address(p.URL), harness.Address(s.Members[0].EtcdURL)}
	for i := range 30 {
		good.Want(http.StatusCreated, http.MethodPut, fmt.Sprint("/v1/kv/a/", i), strings.Repeat("x", 1<<20))
	}
	good.Want(http.StatusCreated, http.MethodPut, "/v1/kv/a/small", strings.Repeat("x", 60_000))
	good.Want(http.StatusCreated, http.MethodPost, "/v1/leases", `{"ttl":"8000h"}`)
	for i := range 200 {
		var puts []string
		for j := range 100 {
			puts = append(puts, fmt.Sprintf(`{"put":{"key":"a/many/%d/%d","value":"","lease":"1"}}`, i, j))
		}
		good.Want(http.StatusOK, http.MethodPost, "/v1/txn", `{"then":[`+strings.Join(puts, ",")+`]}`)
	}
	a.until = time.Now().Add(*attackDuration)

	isExcluded := func(name string) bool { return !strings.Contains(name, *attackOnly) }
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(intrusions)), isExcluded)
	var wg sync.WaitGroup
	for i := range 6 {
		one := a
		one.rand = rand.New(rand.NewPCG(*attackSeed, uint64(i)))
		wg.Go(func() {
			for time.Now().Before(one.until) {
				intrusions[pick(one.rand, names)](&one)
			}
		})
	}
	slow, all := 0, []time.Duration{}
	for time.Now().Before(a.until) {
		began := time.Now()
		resp, err := good.Try(http.MethodPut, "/v1/kv/good", fmt.Sprint(len(all)))
		took := time.Since(began)
		if all = append(all, took); err != nil || resp.Status >= 300 || took > time.Second {
			slow++
			t.Logf("after %v: %v %d %s", took.Round(time.Millisecond), err, resp.Status, resp.Body)
		}
		<-time.After(20 * time.Millisecond)
	}
	wg.Wait()
	if !p.Running() {
		t.Fatalf("the member has ended with exit code %d", p.Wait())
	}
	good.Want(http.StatusOK, http.MethodGet, "/readyz", "")
	peak := (&victim{Process: p}).procStatus("VmHWM:") >> 10
	slices.Sort(all)
	t.Logf("%d of %d requests were slow or failed, and 99 %% took less than %v; the member used up to %d MB",
		slow, len(all), all[len(all)*99/100].Round(time.Millisecond), peak)
	if slow > len(all)/100 {
		t.Error("more than 1 % of the requests of a well-behaved client were slow or failed")
	}
}
