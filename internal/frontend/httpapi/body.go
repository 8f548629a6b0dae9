package httpapi

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"os"
	"slices"
	"strconv"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/textfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/frontend/importer"
)

// This file reads request bodies, and limits their size and duration.

// putBuffer returns a buffer to the pool, unless it is large.
func (a *httpAPI) putBuffer(buf *[]byte) {
	if cap(*buf) <= maxPooledBuffer {
		a.buffers.Put(buf)
	}
}

// bodyTooLarge returns the error for a body that exceeds the limit, with the flag that raises it.
func (c *Call) bodyTooLarge(limit int64) error {
	detail := "the body exceeds the limit of " + strconv.FormatInt(limit, 10) + " bytes"
	failure := &errs.Error{Err: errs.TooLarge, Detail: detail}
	if limit == c.api.limits.MaxValueBytes {
		failure.Detail += " for a value (--max-value-bytes)"
	} else {
		failure.Hint = "send a smaller body"
	}
	return failure
}

// reserveBody reserves memory for a buffer that grows by n bytes, until the request ends: from the arrival of the body
// until the command has been applied. A request waits for its body without a slot, because otherwise a few
// slow clients could occupy all slots.
//
// The first minBodyBuffer bytes of each body are not counted, so that clients with small values are always served. Their
// number is limited by the number of connections, and by bodyStreams for HTTP/2.
func (c *Call) reserveBody(n int) error {
	if n <= 0 {
		return nil
	}
	if budget := &c.api.limits.Memory.Requests; !budget.TryReserve(c.req.Principal(), int64(n)) {
		if err := budget.CheckGrowth(c.req.Principal(), c.bodyBytes, int64(n)); err != nil {
			return err
		}
		return &errs.Error{
			Err: budget.Name.Reached(),
			Detail: "request bodies on this member have reached the limit of " +
				strconv.FormatInt(budget.Limit, 10) + " bytes",
		}
	}
	c.bodyBytes += int64(n)
	return nil
}

// resizeBody is reserveBody for a buffer that can also shrink.
func (c *Call) resizeBody(n int) error {
	if n < 0 {
		c.api.limits.Memory.Requests.Release(c.req.Principal(), -int64(n))
		c.bodyBytes += int64(n)
	}
	return c.reserveBody(n)
}

// readBody appends the body to buf, which is empty. The buffer never holds more than limit+1 bytes, and grows with the
// data that has arrived, not with the announced length. Reading ends at the request's deadline, or when nothing arrives
// for bodyIdleTimeout.
func (c *Call) readBody(buf []byte, limit int64) ([]byte, error) {
	announced := c.r.ContentLength // -1 if unknown
	if announced > limit {
		return buf, c.bodyTooLarge(limit)
	}
	if announced == 0 {
		return buf, nil
	}

	if c.r.ProtoMajor > 1 {
		principal := c.req.Principal()
		if !c.api.bodyStreams.Acquire(principal, c.api.limits.MaxInFlight) {
			return buf, errs.LimitInFlight.Reached()
		}
		defer c.api.bodyStreams.Release(principal)
	}
	if c.reserveBody(cap(buf)-minBodyBuffer) != nil {
		buf = nil // start with a smaller buffer
	}

	for {
		if len(buf) == cap(buf) {
			grown := growBody(buf, announced, limit)
			if err := c.reserveBody(cap(grown) - max(cap(buf), minBodyBuffer)); err != nil {
				return buf, err
			}
			buf = grown
		}

		c.armRead()
		n, err := c.r.Body.Read(buf[len(buf):min(int64(cap(buf)), limit+1)])
		buf = buf[:len(buf)+n]
		switch {
		case int64(len(buf)) > limit:
			return buf, c.bodyTooLarge(limit)
		case err == io.EOF:
			c.bodyPending = false
			// net/http removes the read deadline at the end of the body, so that it does not interrupt the wait for
			// raft. A test checks this.
			return buf, nil
		case errors.Is(err, os.ErrDeadlineExceeded):
			c.bodyPending = false // the rest of the body is not needed
			return buf, badRequest("timed out reading the body after " + strconv.Itoa(len(buf)) + " bytes")
		case err != nil:
			return buf, badRequest("could not read the body: " + err.Error())
		}
	}
}

// readText is readBody for a body that may come from a text file. The limit applies both to the body and to its text.
func (c *Call) readText(limit int64) ([]byte, error) {
	buf := c.api.buffers.Get().(*[]byte)
	defer c.api.putBuffer(buf)
	var err error
	if *buf, err = c.readBody((*buf)[:0], limit); err != nil {
		return nil, err
	}
	text, err := textfile.Decode(*buf) // it takes the place of the buffer, whose memory stays reserved
	if err != nil {
		return nil, badRequest(err.Error())
	}
	if int64(len(text)) > limit {
		return nil, c.bodyTooLarge(limit)
	}
	return text, nil
}

// growBody returns a larger copy of buf. Its one extra byte lets a read detect the end of the body, or that the body is
// too long.
func growBody(buf []byte, announced, limit int64) []byte {
	size := min(max(4*int64(cap(buf)), minBodyBuffer), limit+1)
	if announced >= int64(len(buf)) {
		size = min(size, announced+1)
	}
	grown := make([]byte, len(buf), size)
	copy(grown, buf)
	return grown
}

// armRead extends the read deadline as the body arrives, up to the request's deadline. A request with a short timeout
// sets it only once.
func (c *Call) armRead() {
	if c.readUntil.Equal(c.req.Deadline) {
		return
	}
	until := time.Now().Add(bodyIdleTimeout)
	if until.After(c.req.Deadline) {
		until = c.req.Deadline
	}
	c.setReadDeadline(until)
}

func (c *Call) setReadDeadline(t time.Time) {
	c.readUntil = t
	c.bodyBegun = true
	// This fails only in tests, whose bodies are in memory.
	_ = http.NewResponseController(c.w).SetReadDeadline(t)
}

// readObject reads a JSON object into fields, and returns its text. Without a required field, the body may be empty.
func (c *Call) readObject(fields map[string]any, required string) ([]byte, error) {
	body, err := c.readText(maxJSONBytes)
	if err != nil {
		return body, err
	}
	if len(body) == 0 && required == "" {
		return body, nil
	}

	return body, readFields(kvjson.NewReader(body), fields, required)
}

// readFields reads the next JSON object into fields. If required is not empty, it names a field that must be present.
func readFields(r *kvjson.Reader, fields map[string]any, required string) error {
	seen, err := r.Object(slices.Sorted(maps.Keys(fields)), func(name string) (err error) {
		switch into := fields[name].(type) {
		case *uint64:
			*into, err = readMemberID(r)
		case *bool:
			*into, err = r.Bool()
		case *string:
			var text []byte
			text, err = r.Text()
			*into = string(text)
		case *time.Duration:
			*into, err = r.TTL()
		case *int64:
			*into, err = r.Integer(0, math.MaxInt64)
		case **int64: // stays nil if the field is missing
			var n int64
			n, err = r.Integer(0, math.MaxInt64)
			*into = &n
		case *[]kv.Grant:
			err = r.Array(func(int) error { return readGrant(r, into) })
		case **kv.Rights: // stays nil if the field is missing
			*into, err = readRights(r)
		}
		return err
	})
	if err != nil {
		return err
	}
	if required != "" && seen.Count(required) == 0 {
		return r.Invalid("missing field " + required)
	}
	return nil
}

// drain reads the rest of the body, as long as it keeps arriving. A client that is still sending may otherwise never
// see the response: HTTP/1 closes the connection, and curl treats the end of an HTTP/2 stream as an error. A client
// that sent Expect waits until the body is read.
func (c *Call) drain() {
	until := time.Now().Add(bodyIdleTimeout)
	for time.Now().Before(until) {
		c.setReadDeadline(time.Now().Add(drainTime))
		if _, err := io.CopyN(io.Discard, c.r.Body, drainPiece); err != nil {
			break
		}
	}
	c.bodyPending = false
}

// abandonBody keeps an error from waiting for the rest of a body that may have gigabytes. ServeHTTP then calls linger.
func (c *Call) abandonBody() {
	if !c.bodyPending || !c.bodyBegun {
		return
	}
	c.bodyPending = false
	c.bodyAbandoned = true
	if c.r.ProtoMajor == 1 {
		c.w.Header().Set("Connection", "close")
	}
}

// linger sends the response, and discards the body for a moment. Closing the connection at once would reset it, and a
// client that is still sending would never see the response.
func (c *Call) linger() {
	if http.NewResponseController(c.w).Flush() == nil {
		c.setReadDeadline(time.Now().Add(drainTime))
		_, _ = io.Copy(io.Discard, c.r.Body) // the request has already failed
	}
}

// readMemberID reads a positive number of up to 64 bits.
func readMemberID(r *kvjson.Reader) (uint64, error) {
	const want = "a member ID, which is a whole number from 1"
	s, err := r.Number(want)
	if err != nil {
		return 0, err
	}
	id, err := strconv.ParseUint(s, 10, 64)
	if err != nil || id == 0 {
		return 0, r.Expected(want, s)
	}
	return id, nil
}

// bodyReader reads a body of any length. The body may take long, but it must keep arriving: the read deadline moves
// with it.
//
// The client must also send at a minimum rate, not counting the time that raft takes. Otherwise a client that sends a
// byte now and then could occupy one of the few slots for imports forever. An explicit timeout= also ends the body.
//
// All errors except io.EOF wrap importer.ErrBodyStopped.
type bodyReader struct {
	c        *Call
	waited   time.Duration // time spent waiting for the client
	received int           // bytes that arrived in this time
}

const (
	importProgress = 30 * time.Second // in this much waiting time, at least importPiece bytes must arrive
	importPiece    = 64 << 10
)

func (b *bodyReader) Read(p []byte) (int, error) {
	c := b.c
	if !c.bodyPending {
		return 0, io.EOF
	}
	start := time.Now()
	until := start.Add(min(bodyIdleTimeout, importProgress-b.waited))
	if c.opt.has(optTimeout) && c.req.Deadline.Before(until) {
		until = c.req.Deadline
	}
	c.setReadDeadline(until)
	n, err := c.r.Body.Read(p)
	b.waited += time.Since(start)
	b.received += n
	if b.received >= importPiece {
		b.waited = 0
		b.received = 0
	}
	late := errors.Is(err, os.ErrDeadlineExceeded)
	switch {
	case err == io.EOF:
		c.bodyPending = false
		return n, io.EOF
	case late && until.Equal(c.req.Deadline):
		err = errors.New("the timeout has expired")
	case b.waited >= importProgress:
		err = fmt.Errorf("received only %d bytes in %v; the minimum is %d", b.received, importProgress, importPiece)
	case late:
		err = fmt.Errorf("received nothing for %v", bodyIdleTimeout)
	case err == nil:
		return n, nil
	}
	if late {
		c.bodyPending = false // the rest of the body is not needed, so keep the deadline
	}
	return n, fmt.Errorf("%w: %v", importer.ErrBodyStopped, err)
}
