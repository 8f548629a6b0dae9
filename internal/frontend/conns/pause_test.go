package conns

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/testing/rawhttp"
)

func TestFrequentRefusalsPauseConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, l := servePipes(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { Of(r.Context()).Refused() }))
		wantDelay := func(what string, c *rawhttp.Conn, want time.Duration) {
			t.Helper()
			start := time.Now()
			c.Send(plainGet)
			c.Response("GET")
			if got := time.Since(start); got != want {
				t.Fatalf("%s took %v, want %v", what, got, want)
			}
		}

		first, second := l.Dial(t), l.Dial(t)
		for range MaxRefusalRate {
			wantDelay("a refusal within the limit", first, 0)
		}
		wantDelay("a refusal above the limit", first, 0)
		wantDelay("a refusal on another connection", second, 0)
		wantDelay("an immediate retry", second, refusalPause)
		wantDelay("a retry after the pause", first, 0)
		wantDelay("an immediate retry after the flood", first, 0)
	})
}

func TestPausedConnectionHoldsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		served := make(chan *Conn, 2)
		c := pipeServer(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			conn := Of(r.Context())
			served <- conn
			for range MaxRefusalRate + 1 {
				conn.Refused()
			}
		}))
		c.Send(plainGet)
		c.Response("GET")
		go c.Write([]byte("GET /" + strings.Repeat("k", 2*freeHeader) + " HTTP/1.1\r\nHost: h\r\n\r\n"))
		synctest.Wait()
		conn := <-served
		if calls, bytes := conn.calls.Load(), conn.headers.Used(); calls != 0 || bytes != 0 {
			t.Errorf("a paused connection has %d requests in progress and %d bytes for headers, want none", calls, bytes)
		}
		c.Response("GET")
	})
}

func TestConnectionsThatAreNotPaused(t *testing.T) {
	for name, prepare := range map[string]func(*Conn){
		"HTTP2":  (*Conn).UseHTTP2,
		"closed": func(c *Conn) { c.Release() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := new(openConns).wrap(nil, func() {}).(*Conn)
				prepare(c)
				for range MaxRefusalRate + 1 {
					c.Refused()
				}
				start := time.Now()
				pauseIfRefused(c, http.StateIdle)
				if got := time.Since(start); got != 0 {
					t.Errorf("the connection was paused for %v, want no pause", got)
				}
			})
		})
	}
}
