//go:build long && linux

package stress

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"pontoon/internal/frontend/conns"
	"pontoon/internal/testing/rawhttp"
)

// attack is an attack on a protocol. TestOverload runs one attack at a time, on many connections, and measures its cost.
// The intruders of TestAttack and TestSoak run the same attacks on fewer connections, against a secured member.
//
// The calls and options of the APIs need no entry, because requests_test.go derives attacks on them.
type attack struct {
	name string
	// run attacks on one connection. Attackers have consecutive values of i, which selects a variant of the attack.
	run      func(a *attackers, i int, c net.Conn) error
	protocol string // to negotiate if the member uses TLS; if it is empty, there is no handshake
	etcdOnly bool   // the attack has no effect on the port of the HTTP API

	intruderConns int // connections of one intruder
	overloadConns int // connections of TestOverload with -overload.full

	// Only TestOverload checks the following.
	bytesPerConn int64  // memory that each connection may cost
	sharedBytes  int64  // memory that the budgets allow in addition, for all connections together
	wantStatus   string // a status that at least one attacker must get, unless it is empty
	allow429     bool   // honest clients may get 429
}

const mib = 1 << 20

// attacks are roughly in the order of their cost. A member is slow to return memory, so TestOverload would underestimate
// a cheap attack that follows a costly one.
var attacks = []attack{
	{
		name:          "headers byte by byte",
		run:           (*attackers).slowHeader,
		protocol:      "http/1.1",
		intruderConns: 40,
		overloadConns: 5000,
		bytesPerConn:  40 << 10,
	},
	{
		name:          "bodies byte by byte",
		run:           (*attackers).slowBody,
		protocol:      "http/1.1",
		intruderConns: 40,
		overloadConns: 5000,
		bytesPerConn:  60 << 10,
	},
	{
		name:          "idle",
		run:           (*attackers).idle,
		protocol:      "http/1.1",
		intruderConns: 40,
		overloadConns: 10000,
		bytesPerConn:  40 << 10,
	},
	{
		name:          "bodies of 1 GiB",
		run:           (*attackers).hugeBody,
		protocol:      "http/1.1",
		intruderConns: 8,
		overloadConns: 640,
		bytesPerConn:  mib,
		wantStatus:    "413",
	},
	{
		name:          "headers of 1 MiB",
		run:           (*attackers).hugeHeader,
		protocol:      "http/1.1",
		intruderConns: 8,
		overloadConns: 2000,
		bytesPerConn:  160 << 10,
		wantStatus:    "431",
	},
	{
		name:          "too many writes",
		run:           (*attackers).writeFlood,
		protocol:      "http/1.1",
		intruderConns: 2,
		overloadConns: 5120,
		bytesPerConn:  100 << 10,
		wantStatus:    "429",
		allow429:      true,
	},
	{
		name:          "connections that send nothing",
		run:           func(a *attackers, _ int, c net.Conn) error { return a.sendAndStall(c) },
		intruderConns: 100,
		overloadConns: 5000,
		bytesPerConn:  40 << 10,
	},
	{
		name:          "HTTP2 connections that send nothing",
		run:           func(a *attackers, _ int, c net.Conn) error { return a.sendAndStall(c, http2Start) },
		protocol:      "h2",
		intruderConns: 20,
		overloadConns: 5000,
		bytesPerConn:  60 << 10,
	},
	{
		name:          "HTTP2 headers that never end",
		run:           (*attackers).unfinishedHTTP2Header,
		protocol:      "h2",
		intruderConns: 40,
		overloadConns: 5000,
		bytesPerConn:  60 << 10,
	},
	{
		name:          "headers with many fields",
		run:           (*attackers).manyHeaderFields,
		protocol:      "http/1.1",
		intruderConns: 40,
		overloadConns: 2000,
		bytesPerConn:  160 << 10,
	},
	{
		name:          "floods of HTTP2 frames",
		run:           (*attackers).frameFlood,
		protocol:      "h2",
		intruderConns: 2,
		overloadConns: 8,
		bytesPerConn:  4 * mib,
	},
	{
		name:          "floods of requests without a token",
		run:           (*attackers).requestFlood,
		protocol:      "http/1.1",
		intruderConns: 2,
		overloadConns: 8,
		bytesPerConn:  4 * mib,
	},
	{
		name:          "HTTP2 bodies that nobody reads",
		run:           (*attackers).unreadHTTP2Bodies,
		protocol:      "h2",
		intruderConns: 10,
		overloadConns: 200,
		bytesPerConn:  512 << 10,
		sharedBytes:   32 * mib,
		allow429:      true,
	},
	{
		name:          "HTTP2 responses that nobody reads",
		run:           (*attackers).unreadHTTP2Responses,
		protocol:      "h2",
		intruderConns: 40,
		overloadConns: 60,
		bytesPerConn:  512 << 10,
		sharedBytes:   512 * mib,
		allow429:      true,
	},
	{
		name:          "gRPC messages that never end",
		run:           (*attackers).unfinishedGRPCMessages,
		protocol:      "h2",
		etcdOnly:      true,
		intruderConns: 1,
		overloadConns: 1,
		sharedBytes:   512 * mib,
	},
}

// variantOf returns the variant of an attack for attacker i.
func variantOf[T any](i int, variants ...T) T { return variants[i%len(variants)] }

// HTTP/1.1.

const chunked = "Transfer-Encoding: chunked\r\n"

// http1Head returns the head of a request. Each of the fields must end with a line break.
func http1Head(method, target, fields string) string {
	return method + " " + target + " HTTP/1.1\r\nHost: x\r\n" + fields + "\r\n"
}

func (a *attackers) slowHeader(i int, c net.Conn) error {
	return a.writeSlowly(c, variantOf(i, "GET /k HTTP/1.1\r\nHost: x\r\nUser-Agent: ", "POST /v1/txn HTTP/1.1\r\nX: "))
}

func (a *attackers) slowBody(i int, c net.Conn) error {
	head := variantOf(i,
		http1Head("PUT", "/slow", "Content-Length: 60000\r\n"),
		http1Head("PUT", "/v1/kv/slow?timeout=60s", "Content-Length: 1000000\r\n"),
		http1Head("PUT", "/v1/kv/slow", chunked)+"fffff\r\n",
		http1Head("POST", "/v1/txn", "Content-Length: 100000\r\n"),
	)
	if _, err := io.WriteString(c, head); err != nil {
		return err
	}
	return a.writeSlowly(c, " ")
}

// smallRequest is a read that costs the member almost nothing.
var smallRequest = http1Head("GET", "/honest?consistency=stale", "")

// idle sends one request or none, and then waits until the member closes the connection.
func (a *attackers) idle(i int, c net.Conn) error {
	return sendAndDiscard(c, variantOf(i, smallRequest, ""))
}

func (a *attackers) hugeBody(i int, c net.Conn) error {
	piece := largeValue[:64<<10]
	head := variantOf(i,
		http1Head("PUT", "/large", "Content-Length: 1073741824\r\n"),
		http1Head("PUT", "/v1/kv/large", chunked),
		http1Head("POST", "/v1/kv", chunked), // an import with a line that never ends
		http1Head("POST", "/v1/txn", chunked),
	)
	if strings.Contains(head, chunked) {
		piece = strconv.FormatInt(int64(len(piece)), 16) + "\r\n" + piece + "\r\n"
	}
	return a.writeForever(c, head, piece, 1<<30)
}

func (a *attackers) hugeHeader(i int, c net.Conn) error {
	fields := strings.Repeat("X-"+strconv.Itoa(i)+": "+largeValue[:8000]+"\r\n", 8)
	return a.writeForever(c, "GET /k HTTP/1.1\r\nHost: x\r\n", fields, mib)
}

func (a *attackers) manyHeaderFields(_ int, c net.Conn) error {
	return a.sendAndStall(c, http1Head("POST", "/v1/txn", "Content-Length: 9\r\n"+strings.Repeat("a:\r\n", 12_000)))
}

// writeFlood sends each write as soon as the previous one has a response.
func (a *attackers) writeFlood(i int, c net.Conn) error {
	put := http1Head("PUT", "/flood-"+strconv.Itoa(i%1000), "Content-Length: 1000\r\n") + largeValue[:1000]
	responses := bufio.NewReader(c)
	for a.ctx.Err() == nil {
		if _, err := io.WriteString(c, put); err != nil {
			return err
		}
		resp, err := http.ReadResponse(responses, nil)
		if err != nil {
			return err
		}
		if resp.StatusCode == http.StatusTooManyRequests && resp.Header.Get("Retry-After") == "" {
			a.countResult("429 without Retry-After")
		}
		a.countResult(strconv.Itoa(resp.StatusCode))
		if _, err := io.Copy(io.Discard, resp.Body); err != nil {
			return err
		}
	}
	return nil
}

func (a *attackers) requestFlood(i int, c net.Conn) error {
	get := http1Head("GET", variantOf(i, "/v1/kv", "/version", "/health", "/livez", "/readyz"), "")
	return a.flood(c, strings.Repeat(get, floodMessages))
}

// HTTP/2.

// A frame kind and a flag that package conns does not need.
const (
	framePing = 6
	flagAck   = 1
)

const (
	maxFrame    = 16 << 10                           // bytes of payload
	withoutBody = conns.EndHeaders | conns.EndStream // the flags of a request that consists of one frame
)

// These headers are compressed with HPACK (RFC 7541).
const (
	getRoot     = "\x82\x87\x84\x01\x01x"           // GET https://x/
	getList     = "\x82\x87\x04\x06/v1/kv\x01\x01x" // GET https://x/v1/kv
	repeatField = "\xbe"                            // the field that was last added to the connection's table
)

// headerField encodes a field, and adds it to the connection's table.
func headerField(name, value string) string {
	return "\x40" + hpackString(name) + hpackString(value)
}

func hpackString(s string) string {
	if len(s) < 127 {
		return string(rune(len(s))) + s
	}
	return string(binary.AppendUvarint([]byte{127}, uint64(len(s)-127))) + s
}

// http2Start opens a connection on which the server cannot send any data, because the client's window is 0 bytes.
var http2Start = rawhttp.HTTP2NoWindow + rawhttp.HTTP2Frame(conns.FrameSettings, flagAck, 0, "")

// startRequest sends a request's header and some data, but does not end the request.
func startRequest(c net.Conn, stream uint32, header, data string) error {
	_, err := io.WriteString(c, rawhttp.HTTP2Frame(conns.FrameHeaders, conns.EndHeaders, stream, header))
	if err != nil {
		return err
	}
	for data != "" {
		n := min(len(data), maxFrame)
		if _, err := io.WriteString(c, rawhttp.HTTP2Frame(conns.FrameData, 0, stream, data[:n])); err != nil {
			return err
		}
		data = data[n:]
	}
	return nil
}

// unfinishedHTTP2Header sends 2 KB, which the member decodes into almost as many fields as a header may have.
func (a *attackers) unfinishedHTTP2Header(_ int, c net.Conn) error {
	header := getRoot + headerField("a", "") + strings.Repeat(repeatField, 1900)
	return a.sendAndStall(c, http2Start, rawhttp.HTTP2Frame(conns.FrameHeaders, 0, 1, header))
}

// unreadHTTP2Responses sends 240 requests of a few bytes, each of which the member decodes into a header of 55 KB.
func (a *attackers) unreadHTTP2Responses(_ int, c net.Conn) error {
	header := getList + headerField("cookie", strings.Repeat("~", 3900))
	var frames strings.Builder
	for stream := uint32(1); stream < 480; stream += 2 {
		frames.WriteString(rawhttp.HTTP2Frame(conns.FrameHeaders, withoutBody, stream, header))
		header = getList + strings.Repeat(repeatField, 14)
	}
	return a.sendAndStall(c, http2Start, frames.String())
}

// unreadHTTP2Bodies fills the connection's flow-control window with the bodies of four requests. Their handlers neither
// read the bodies nor return, because they cannot send their responses.
func (a *attackers) unreadHTTP2Bodies(_ int, c net.Conn) error {
	if _, err := io.WriteString(c, http2Start); err != nil {
		return err
	}
	getStatus := "\x82\x87\x04\x0a/v1/status\x01\x01x"
	for stream := uint32(1); stream <= 7; stream += 2 {
		if err := startRequest(c, stream, getStatus, largeValue[:mib-maxFrame]); err != nil {
			return err
		}
	}
	return a.sendAndStall(c)
}

// unfinishedGRPCMessages starts 500 calls, and sends all of each call's message of 2 MB except for the last byte.
func (a *attackers) unfinishedGRPCMessages(_ int, c net.Conn) error {
	if _, err := io.WriteString(c, http2Start); err != nil {
		return err
	}
	header := a.grpcHeader("/etcdserverpb.KV/Put")
	message := grpcMessage(largeValue + largeValue[:950_000])
	for stream := uint32(1); stream < 1000; stream += 2 {
		if err := startRequest(c, stream, header, message[:len(message)-1]); err != nil {
			return err
		}
		a.pause(4 * a.pace())
	}
	return a.sendAndStall(c)
}

func (a *attackers) grpcHeader(path string) string {
	return "\x83\x87\x01\x01x" + // POST https://x
		headerField(":path", path) +
		headerField("content-type", "application/grpc") +
		headerField("authorization", a.token)
}

// canceledLists is not in attacks, because it needs the data of ageStore.
var canceledLists = attack{
	name:          "canceled lists on connections that nobody reads",
	run:           (*attackers).cancelUnreadList,
	protocol:      "h2",
	etcdOnly:      true,
	intruderConns: 24,
}

// cancelUnreadList requests 60 MiB, stops reading when the data begins to arrive, and cancels the call. gRPC's blocked
// writer then keeps the response of a call that has ended.
func (a *attackers) cancelUnreadList(_ int, c net.Conn) error {
	const gib = "\x40\x00\x00\x00"
	const readLargeValues = "\x12\x16\x0a\x14" + "\x0a\x08a/large/" + "\x12\x08a/large0" // an operation of a Txn
	request := conns.HTTP2Preface +
		rawhttp.HTTP2Frame(conns.FrameSettings, 0, 0, "\x00\x04"+gib) + // the window of each stream
		rawhttp.HTTP2Frame(conns.FrameWindow, 0, 0, gib) +
		rawhttp.HTTP2Frame(conns.FrameHeaders, conns.EndHeaders, 1, a.grpcHeader("/etcdserverpb.KV/Txn")) +
		rawhttp.HTTP2Frame(conns.FrameData, conns.EndStream, 1, grpcMessage(strings.Repeat(readLargeValues, 3)))
	if _, err := io.WriteString(c, request); err != nil {
		return err
	}
	if _, err := io.CopyN(io.Discard, c, maxFrame); err != nil {
		return err
	}
	a.pause(100 * time.Millisecond) // the socket's buffers fill up
	return a.sendAndStall(c, rawhttp.HTTP2Frame(conns.FrameReset, 0, 1, "\x00\x00\x00\x08"))
}

// frameFlood sends pings, settings, or requests that it resets at once.
func (a *attackers) frameFlood(i int, c net.Conn) error {
	ping := func(uint32) string { return rawhttp.HTTP2Frame(framePing, 0, 0, "12345678") }
	settings := func(uint32) string { return rawhttp.HTTP2Frame(conns.FrameSettings, 0, 0, "") }
	reset := func(stream uint32) string {
		return rawhttp.HTTP2Frame(conns.FrameHeaders, withoutBody, stream, getRoot) +
			rawhttp.HTTP2Frame(conns.FrameReset, 0, stream, "\x00\x00\x00\x08")
	}
	message := variantOf(i, ping, settings, reset)

	var text strings.Builder
	text.WriteString(conns.HTTP2Preface + settings(0))
	for n := range uint32(floodMessages) {
		text.WriteString(message(2*n + 1))
	}
	return a.flood(c, text.String())
}

// grpcMessage adds the length to an encoded message.
func grpcMessage(m string) string {
	return string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(m)))) + m
}
