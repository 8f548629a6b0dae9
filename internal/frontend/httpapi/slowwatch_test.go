package httpapi

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/testing/poll"
	"pontoon/internal/testing/rawhttp"
)

// A client that is too slow gets its queued changes, and then a message with the revision after which it can resume.
func TestWatchOverflow(t *testing.T) {
	for _, headers := range []string{"", asSSE} {
		synctest.Test(t, func(t *testing.T) {
			h, b := newReferenceAPI(t, testLimits())
			b.Hub.SetQueue(2, 1<<30)
			w, finished := watchPipe(t, h, "?prefix=a", headers)
			for range 4 {
				b.do(put("a", "v"), put("b", ""))
				synctest.Wait() // the first message is stuck in the pipe, so the others are queued
			}
			w.want("1: put a=v", "3: put a=v", "5: put a=v", "6:  [overflow]")
			w.wantEnd()
			<-finished

			w, _ = watchPipe(t, h, "?prefix=a", headers+"Last-Event-ID: 6\r\n")
			w.want("7: put a=v")
			text := metricsText(t, h)
			for _, line := range []string{"watches_cut_total 1", "watchers 1", "watch_events_total 4"} {
				if !strings.Contains(text, "\npontoon_"+line+"\n") {
					t.Errorf("the metrics lack %s", line)
				}
			}
			b.Hub.Close()
			w.wantEnd()
		})
	}
}

// pipeHTTP2 sends one HTTP/2 request over the pipe.
func pipeHTTP2(t *testing.T, h http.Handler, target string) *http.Response {
	t.Helper()
	c := pipeServer(t, h)
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	tr := &http.Transport{Protocols: &protocols, DialContext: func(context.Context, string, string) (net.Conn,
		error) {
		return bufferWrites(t, c.Conn), nil
	}}
	t.Cleanup(tr.CloseIdleConnections)
	resp, err := (&http.Client{Transport: tr}).Do(requestTo(t, "GET", "pipe", target, nil))
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

// bufferedConn returns from Write before the other side reads the data, as TCP connections do. Both sides of an HTTP/2
// connection send data before they read.
type bufferedConn struct {
	net.Conn
	writes chan []byte
	closed context.Context
}

func bufferWrites(t *testing.T, c net.Conn) net.Conn {
	b := bufferedConn{c, make(chan []byte, 100), t.Context()}
	go func() {
		for {
			select {
			case p := <-b.writes:
				if _, err := c.Write(p); err != nil {
					return
				}
			case <-b.closed.Done():
				return
			}
		}
	}()
	return b
}

func (b bufferedConn) Write(p []byte) (int, error) {
	select {
	case b.writes <- bytes.Clone(p):
		return len(p), nil
	case <-b.closed.Done():
		return 0, net.ErrClosed
	}
}

// A client that never reads is disconnected abortDelay after its queue was full or the member began to stop, and not
// only after conns.WriteTimeout.
func TestStalledWatchEnds(t *testing.T) {
	for _, protocol := range []string{"HTTP/1.1", "HTTP/2"} {
		for _, end := range []string{"overflow", "close", "lost"} {
			t.Run(protocol+" "+end, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					h, b := newReferenceAPI(t, testLimits())
					b.Hub.SetQueue(10, 1<<30)
					finished := make(chan struct{})
					handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						defer close(finished)
						h.ServeHTTP(w, r)
					})
					if protocol == "HTTP/2" {
						resp := pipeHTTP2(t, handler, "/v1/watch")
						defer resp.Body.Close()
					} else {
						readWatch(t, pipeServer(t, handler), "", "")
					}
					// This exceeds the window of an HTTP/2 stream, which the client buffers without reading.
					for range 10 {
						b.do(put("a", strings.Repeat("x", 1<<20)))
						synctest.Wait()
					}
					time.Sleep(time.Second) // the client does not read
					select {
					case <-finished:
						t.Fatal("the stream ended too early")
					default:
					}
					start := time.Now()
					switch end {
					case "close":
						b.Hub.Close()
					case "lost":
						b.Hub.Lost()
					default:
						for range 10 {
							b.do(put("a", "x"))
						}
					}
					<-finished
					if took := time.Since(start); took != abortDelay {
						t.Errorf("ended after %v, want %v", took, abortDelay)
					}
					if n := h.metrics.watchers.Load() + int64(b.Hub.Len()); n != 0 {
						t.Errorf("%d watchers are left", n)
					}
				})
			})
		}
	}
}

// stalledStream requests the target over HTTP/2 as a client that accepts no data of the response's body. It returns
// when the server resets the stream, and false if it does not within ten minutes.
func stalledStream(t *testing.T, h http.Handler, method, target, headers, body string) (after time.Duration, reset bool) {
	t.Helper()
	c := pipeServer(t, h)
	request := http2Request(1, method, target, headers, body)
	start := time.Now()
	c.SetDeadline(start.Add(10 * time.Minute))
	go c.Write([]byte(rawhttp.HTTP2NoWindow + request))
	for {
		var head [9]byte
		if _, err := io.ReadFull(c.Reader, head[:]); err != nil {
			return time.Since(start), false
		}
		if _, err := io.CopyN(io.Discard, c.Reader, int64(binary.BigEndian.Uint32(head[:])>>8)); err != nil {
			return time.Since(start), false
		}
		switch head[3] {
		case 0:
			t.Errorf("%s %s: DATA without a window", method, target)
		case 3:
			return time.Since(start), true
		}
	}
}

// An HTTP/2 client that does not read its response loses the stream, whatever it has requested, as an HTTP/1.1 client
// loses its connection.
func TestStalledStreamEnds(t *testing.T) {
	for _, row := range []struct{ method, target, headers, body string }{
		{"GET", "/v1/kv/small", "", ""},
		{"GET", "/v1/kv/a", "", ""},
		{"GET", "/v1/kv/a", "Accept: application/json", ""},
		{"GET", "/v1/kv/none", "", ""},
		{"GET", "/v1/kv", "", ""},
		{"GET", "/v1/kv", "Accept: application/x-ndjson", ""},
		{"GET", "/v1/kv/a?history=9", "", ""},
		{"POST", "/v1/txn", "", `{"then":[{"get":{"prefix":"","all":true,"limit":3}}]}`},
		{"GET", "/v1/watch?initial=true", "", ""},
		{"GET", "/v1/watch?from=1", "", ""},
		{"GET", "/v1/status", "", ""},
		{"GET", "/metrics", "", ""},
	} {
		t.Run(row.method+" "+row.target+row.headers, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h, b := newReferenceAPI(t, testLimits())
				b.do(put("small", "x"), put("a", strings.Repeat("x", 1<<20)), put("b", strings.Repeat("\xff", 1<<20)))
				after, reset := stalledStream(t, h, row.method, row.target, row.headers, row.body)
				if !reset || after > conns.WriteTimeout {
					t.Errorf("after %v: reset %v; want a reset within %v", after, reset, conns.WriteTimeout)
				}
				synctest.Wait()
				if n := h.metrics.watchers.Load() + h.inFlight.Load() + int64(b.Hub.Len()); n != 0 {
					t.Errorf("%d watchers or slots are left", n)
				}
			})
		})
	}
}

// A stream without new data can stay open indefinitely, and a slow reader gets everything.
func TestIdleStreamLives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		b.do(put("a", "x"))
		resp := pipeHTTP2(t, h, "/v1/watch?initial=true")
		defer resp.Body.Close()
		lines := bufio.NewReader(resp.Body)
		for i := range 3 {
			if line, err := lines.ReadString('\n'); err != nil {
				t.Fatalf("could not read message %d of the idle watch after %q: %v", i, line, err)
			}
			time.Sleep(10 * conns.WriteTimeout) // the watch is idle
			b.do(put("a", "y"))
		}
	})
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		b.do(put("a", strings.Repeat("x", 64<<20)))
		resp := pipeHTTP2(t, h, "/v1/kv/a")
		defer resp.Body.Close()
		start, all := time.Now(), 0
		for buf := make([]byte, 1<<20); ; {
			n, err := io.ReadFull(resp.Body, buf)
			all += n
			if err != nil {
				break
			}
			time.Sleep(5 * time.Second) // a slow reader
		}
		if all != 64<<20 || time.Since(start) < 10*conns.WriteTimeout {
			t.Errorf("the slow reader got %d bytes in %v, want %d in at least %v",
				all, time.Since(start), 64<<20, 10*conns.WriteTimeout)
		}
	})
}

// An HTTP/2 connection can carry many requests. A member accepts as many at once as it accepts connections, plus health
// checks.
func TestStreamsAreBounded(t *testing.T) {
	l := testLimits()
	l.MaxConns = 2
	h, _ := newReferenceAPI(t, l)
	addr := serveTest(t, h)
	client := rawhttp.HTTP2Client(t)
	status := func(c *http.Client, target string) int {
		t.Helper()
		resp, err := c.Do(requestTo(t, "GET", addr, target, nil))
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		return resp.StatusCode
	}
	ctx, leave := context.WithCancel(t.Context())
	for range 2 { // Watches cannot take the last slot, but bodies that never arrive can.
		body, unsent := io.Pipe()
		context.AfterFunc(ctx, func() { unsent.CloseWithError(ctx.Err()) })
		upload := requestTo(t, "PUT", addr, "/v1/kv/slow", body).WithContext(ctx)
		before := h.Handler.(*httpAPI).bodyStreams.Used.Load()
		go client.Do(upload)
		poll.Until(t, "the upload to start", func() bool { return h.Handler.(*httpAPI).bodyStreams.Used.Load() > before })
	}
	for target, want := range map[string]int{"/v1/kv/k": 429, "/v1/watch": 429, "/livez": 200, "/readyz": 200,
		"/v1/status": 200, "/metrics": 200} {
		if got := status(client, target); got != want {
			t.Errorf("%s by HTTP/2: %d, want %d", target, got, want)
		}
	}
	if got := status(http.DefaultClient, "/v1/kv/k"); got != 404 {
		t.Errorf("by HTTP/1.1: %d", got)
	}
	leave()
	poll.Until(t, "the streams to end", func() bool { return status(client, "/v1/kv/k") == 404 })
}

// After a stream has ended in time, its deadline does not affect the next response on the connection.
func TestStreamDeadlineEndsWithStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		c := pipeServer(t, h)
		w := readWatch(t, c, "", "")
		b.Hub.Lost()
		w.want("0:  [overflow]")
		w.wantEnd()
		time.Sleep(2 * abortDelay) // a pending abort would happen in this time
		c.Send("GET /livez HTTP/1.1\r\nHost: h\r\n\r\n")
		if a := c.Response("GET"); a.Status != 200 {
			t.Errorf("status %d", a.Status)
		}
	})
}

func TestWatchClientLeaves(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		h, b := newReferenceAPI(t, testLimits())
		finished := make(chan struct{}, 1)
		addr := serveTest(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			h.ServeHTTP(w, r)
			finished <- struct{}{}
		}))
		for _, query := range []string{"", "?initial=true", "?from=1&progress=1h"} {
			if http2 {
				ctx, cancel := context.WithCancel(t.Context())
				resp, err := rawhttp.HTTP2Client(t).Do(requestTo(t, "GET", addr, "/v1/watch"+query, nil).WithContext(ctx))
				if err != nil {
					t.Fatal(err)
				}
				cancel()
				resp.Body.Close()
			} else {
				c := rawhttp.Dial(t, addr)
				readWatch(t, c, query, "")
				c.Close()
			}
			<-finished
			if n := b.Hub.Len(); n != 0 || h.metrics.watchers.Load() != 0 || h.inFlight.Load() != 0 {
				t.Errorf("%d watchers are left", n)
			}
		}
	}
}

// Streams do not use the slots of requests that wait on the store.
func TestWatchesHoldNoSlots(t *testing.T) {
	l := testLimits()
	l.MaxInFlight = 1
	h, b := newReferenceAPI(t, l)
	addr := serveTest(t, h)
	var watches []*watchReader
	for range 10 {
		watches = append(watches, readWatch(t, rawhttp.Dial(t, addr), "?key=k", ""))
	}
	if a := rawhttp.Exchange(t, addr, "PUT", "/k", "", "v"); a.Status != 204 {
		t.Errorf("status %d", a.Status)
	}
	for _, w := range watches {
		w.want("1: put k=v")
	}
	h.inFlight.Add(1)
	if a := rawhttp.Exchange(t, addr, "GET", "/v1/watch", "", ""); a.Status != 429 {
		t.Errorf("the start needs a slot: status %d", a.Status)
	}
	h.inFlight.Add(-1)
	b.Hub.Close()
	if text := metricsText(t, h); !strings.Contains(text, "pontoon_watch_events_total 10\n") {
		t.Error("10 events were sent")
	}
}

// A message that is larger than any buffer is sent completely.
func TestWatchLargeMessage(t *testing.T) {
	_, b, addr := serveReference(t)
	var then []kv.TxnOp
	for i := range 100 {
		then = append(then, kv.TxnOp{Op: kv.OpPut, Key: fmt.Sprintf("k%03d", i), Value: []byte(strings.Repeat("\x01", 10_000))})
	}
	w := readWatch(t, rawhttp.Dial(t, addr), "", asSSE)
	b.do(kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: then}}, put("z", "end"))
	f, ok := w.next()
	if !ok || len(f.Events) != 100 || len(f.Events[99].Entry.Value) != 10_000 {
		t.Errorf("%d events", len(f.Events))
	}
	w.want("2: put z=end")
}

// A long replay has no watcher, whose queue would overflow, and then continues with live changes without a gap.
func TestWatchFarReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		b.Hub.SetQueue(5, 1<<30)
		value := strings.Repeat("x", 1000)
		for range 2 * nearEvents {
			b.do(put("a", value))
		}
		w, _ := watchPipe(t, h, "?from=1", asSSE)
		synctest.Wait()
		if n := b.Hub.Len(); n != 0 {
			t.Errorf("%d watchers during a long replay", n)
		}
		next := int64(1)
		read := func(n int) {
			t.Helper()
			for range n {
				f, ok := w.next()
				if !ok || f.Revision != next || f.Overflow {
					t.Fatalf("want revision %d, got %v %.80q", next, ok, f.data)
				}
				next++
			}
		}
		for range 50 { // slower than the writes
			read(20)
			for range 40 {
				b.do(put("a", value))
			}
		}
		read(int(b.Changes().Revision()-next) + 1)
		synctest.Wait()
		if n := b.Hub.Len(); n != 1 {
			t.Errorf("%d watchers after it has caught up", n)
		}
		b.do(put("a", "live"))
		read(1)
		b.Hub.Close()
		w.wantEnd()
	})
}

// If the history is compacted during a replay, the client gets a message.
func TestWatchReplayIsOvertaken(t *testing.T) {
	for _, headers := range []string{"", asSSE} {
		synctest.Test(t, func(t *testing.T) {
			h, b := newReferenceAPI(t, testLimits())
			for range 2 * nearEvents {
				b.do(put("a", strings.Repeat("x", 1000)))
			}
			w, finished := watchPipe(t, h, "?from=1", headers)
			synctest.Wait()
			compacted := compactReference(b)
			last := int64(0)
			for {
				f, ok := w.next()
				if !ok {
					t.Fatal("the stream ended without an error")
				}
				if f.Compacted {
					if f.CompactRevision != compacted || f.Revision != last || last > compacted {
						t.Errorf("after %d: %s, compacted is %d", last, f.data, compacted)
					}
					break
				}
				if f.Revision != last+1 {
					t.Fatalf("revision %d after %d", f.Revision, last)
				}
				last = f.Revision
			}
			w.wantEnd()
			<-finished
			if last < 100 || last > nearEvents || b.Hub.Len() != 0 {
				t.Errorf("%d revisions arrived, %d watchers", last, b.Hub.Len())
			}
		})
	}
}

// Web pages of other origins can read, but not write.
func TestWatchFromAnotherOrigin(t *testing.T) {
	_, _, addr := serveReference(t)
	readWatch(t, rawhttp.Dial(t, addr), "", asSSE+"Origin: http://elsewhere.example\r\nSec-Fetch-Site: cross-site\r\n")
	if a := rawhttp.Exchange(t, addr, "POST", "/v1/watch", "Origin: http://elsewhere.example\r\nSec-Fetch-Site: cross-site\r\n",
		""); a.Status != 403 {
		t.Errorf("status %d", a.Status)
	}
}

// A replay of many small revisions subscribes only after it has caught up, and does not repeat its last revision.
func TestWatchReplayCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		for range nearEvents {
			b.do(put("other", ""))
		}
		b.do(put("a", "old"))
		last := b.Changes().Revision()
		b.OnSubscribe = func() error {
			b.do(put("a", "meanwhile"))
			return nil
		}
		w, _ := watchPipe(t, h, "?key=a&from=1", "")
		if got := w.resp.Header.Get("Kv-Revision"); got != fmt.Sprint(last) {
			t.Errorf("the watch subscribed before its replay: Kv-Revision %s, want %d", got, last)
		}
		w.want(fmt.Sprint(last, ": put a=old"), fmt.Sprint(last+1, ": put a=meanwhile"))
		b.Hub.Close()
		w.wantEnd()
	})
}

// After it has subscribed, a watch replays all of the remaining history, even if that takes more than one piece.
func TestWatchNearReplayIsComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		b.do(put("a", strings.Repeat("x", 2*replayPiece)), put("b", "old"))
		w, _ := watchPipe(t, h, "?from=1", "")
		b.do(put("b", "live"))
		w.next()
		w.want("2: put b=old", "3: put b=live")
	})
}

// A client that has fallen behind receives its whole queue, without waiting for another change.
func TestWatchDrainsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		w, _ := watchPipe(t, h, "", "")
		for range 4 * watchBatch {
			b.do(put("a", "v"))
			synctest.Wait() // the first message is stuck in the pipe, so the others are queued
		}
		for i := range 4 * watchBatch {
			w.want(fmt.Sprint(i+1, ": put a=v"))
		}
	})
}
