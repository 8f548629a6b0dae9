//go:build long && linux

package stress

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// attackers are the clients of one attack (see attacklist_test.go). Each has one connection at a time. They run until
// ctx is done.
type attackers struct {
	n              int
	ctx            context.Context
	dial           func(i int) (net.Conn, error) // connects attacker i
	token          string                        // value of the Authorization header, for attacks that need one
	firstVariant   int                           // the variant of attacker 0
	stepsPerSecond int                           // of all attackers together; they share the machine with the victim

	wg    sync.WaitGroup
	ready atomic.Int64 // number of attackers that have connected
	mu    struct {
		sync.Mutex
		seen map[string]int // number of responses and errors by kind
	}
}

// start starts the attackers. Each calls run in a loop, with a new connection that is closed when run returns or the
// attack ends.
func (a *attackers) start(run func(a *attackers, i int, c net.Conn) error) {
	a.mu.seen = map[string]int{}
	for i := range a.n {
		a.wg.Go(func() {
			connected := sync.OnceFunc(func() { a.ready.Add(1) })
			for ; a.ctx.Err() == nil; a.pause(2 * a.pace()) {
				c, err := a.dial(i)
				if err != nil {
					a.countResult("dial: " + errorKind(err))
					continue
				}
				connected()
				stop := context.AfterFunc(a.ctx, func() { c.Close() })
				if err := run(a, a.firstVariant+i, c); err != nil {
					a.countResult(errorKind(err))
				}
				stop()
				c.Close()
			}
		})
	}
}

// countResult counts a response or an error.
func (a *attackers) countResult(what string) {
	a.mu.Lock()
	a.mu.seen[what]++
	a.mu.Unlock()
}

// resultCount returns how often countResult was called with what.
func (a *attackers) resultCount(what string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.seen[what]
}

// pace returns the time between two steps of an attacker.
func (a *attackers) pace() time.Duration {
	return time.Duration(a.n) * time.Second / time.Duration(a.stepsPerSecond)
}

// errorKind describes an error without addresses, so that similar errors are counted together.
func errorKind(err error) string {
	var no syscall.Errno
	switch {
	case errors.Is(err, net.ErrClosed), errors.Is(err, context.Canceled):
		return "open until the end"
	case errors.As(err, &no):
		return no.Error()
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "closed"
	}
	return err.Error()
}

// pause waits for d, or until the attack ends.
func (a *attackers) pause(d time.Duration) {
	select {
	case <-time.After(d):
	case <-a.ctx.Done():
	}
}

// writeSlowly writes s byte by byte, and then repeats the last byte until the attack ends.
func (a *attackers) writeSlowly(c net.Conn, s string) error {
	for i := 0; a.ctx.Err() == nil; i++ {
		if _, err := c.Write([]byte{s[min(i, len(s)-1)]}); err != nil {
			return err
		}
		a.pause(a.pace())
	}
	return nil
}

// countResponse reads one response and counts its status.
func (a *attackers) countResponse(c net.Conn) {
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		a.countResult(errorKind(err))
		return
	}
	retry := ""
	if resp.Header.Get("Retry-After") != "" {
		retry = ", Retry-After"
	}
	a.countResult(strconv.Itoa(resp.StatusCode) + retry)
	_, _ = io.CopyN(io.Discard, resp.Body, 1<<20) // only the status matters
	resp.Body.Close()
}

// writeForever writes head, and then repeats piece until there is a response, the attack ends, or maxBytes are written.
func (a *attackers) writeForever(c net.Conn, head, piece string, maxBytes int) error {
	var answered atomic.Bool
	done := make(chan struct{})
	a.wg.Go(func() {
		a.countResponse(c)
		answered.Store(true)
		c.Close()
		close(done)
	})
	wait := a.pace()
	if *overloadFull {
		wait *= 4 // limits the total to 80 MB/s, because attackers and victim share the machine
	}
	n, err := io.WriteString(c, head)
	for n < maxBytes && err == nil && a.ctx.Err() == nil && !answered.Load() {
		var k int
		k, err = io.WriteString(c, piece)
		n += k
		a.pause(wait)
	}
	<-done
	return nil // only the response matters
}

// sendAndStall sends the texts, and keeps the connection open without reading until the attack ends.
func (a *attackers) sendAndStall(c net.Conn, texts ...string) error {
	for _, text := range texts {
		if _, err := io.WriteString(c, text); err != nil {
			return err
		}
	}
	<-a.ctx.Done()
	return nil
}

// sendAndDiscard sends the text, and reads until the connection is closed.
func sendAndDiscard(c net.Conn, text string) error {
	if _, err := io.WriteString(c, text); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, c)
	return err
}

// floodMessages is the number of frames or requests that a flood sends on each connection.
const floodMessages = 10_000

// flood sends the text as fast as possible, and discards the responses meanwhile.
func (a *attackers) flood(c net.Conn, text string) error {
	a.wg.Go(func() { _, _ = io.Copy(io.Discard, c) }) // it ends when the connection is closed
	_, err := io.WriteString(c, text)
	return err
}
