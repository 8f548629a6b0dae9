package conns

import (
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

// A refusal takes almost as much CPU time as a small request. If thousands of connections retried without a pause,
// every step of an admitted request would wait behind all of them for a CPU, and the request could time out.
const (
	// MaxRefusalRate is the number of refusals per second above which a port pauses a connection after a refusal.
	MaxRefusalRate = 1000
	// refusalPause is the length of such a pause. It equals the HTTP API's Retry-After.
	refusalPause = time.Second
)

// Refused records that the current request gets status 429. Above MaxRefusalRate, the connection's next request is not
// read until refusalPause has passed. HTTP/2 connections are never paused, because they also carry other requests.
// Call Refused from the handler's goroutine. c may be nil.
func (c *Conn) Refused() {
	if c == nil || c.http2.Load() {
		return
	}
	if c.refusalRate.add() > MaxRefusalRate {
		c.mustPause = true
	}
}

// pauseIfRefused is a hook for http.Server.ConnState. net/http reports StateIdle after it has sent a response, and
// reads the next request only when the hook returns. A paused connection therefore holds no memory for requests, and
// can be closed to make room for another one.
func pauseIfRefused(conn net.Conn, state http.ConnState) {
	if state != http.StateIdle {
		return
	}
	c := findLayer[*Conn](conn)
	if c == nil || !c.mustPause {
		return
	}
	c.mustPause = false
	select {
	case <-time.After(refusalPause):
	case <-c.closed:
	}
}

// rateCounter counts the events in the current second. It has no lock, so the count is approximate.
type rateCounter struct {
	second atomic.Int64 // in Unix time
	events atomic.Int64
}

// add counts an event, and returns the number of events in the current second.
func (r *rateCounter) add() int64 {
	now := time.Now().Unix()
	if r.second.Swap(now) != now {
		r.events.Store(0)
	}
	return r.events.Add(1)
}
