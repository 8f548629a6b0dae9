package httpapi

import (
	"errors"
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
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/fairshare"
)

const (
	bodyIdleTimeout = 10 * time.Second // longest pause while a body arrives
	drainTime       = time.Second      // for the rest of a body that was not read
	drainPiece      = 64 << 10         // must arrive within drainTime
)

// requestBody reads the body of a request, and limits its size, its memory and its duration.
type requestBody struct {
	w       http.ResponseWriter // for its read deadline
	r       *http.Request
	req     *frontend.Request
	buffers *bufferPool
	streams *fairshare.Slots // HTTP/2 requests whose body is being read

	readUntil time.Time // the current read deadline, if any
	pending   bool      // part of the body may still arrive
	begun     bool      // the handler has read from the body
	abandoned bool      // see abandon
	reserved  int64     // bytes in Memory.Requests
	value     *[]byte   // the buffer of readValue
}

// release frees the body's memory at the end of the request.
func (b *requestBody) release() {
	if b.value != nil {
		b.buffers.put(b.value)
	}
	if b.reserved > 0 {
		b.req.Limits.Memory.Requests.Release(b.req.Principal(), b.reserved)
	}
}

// tooLarge returns the error for a body that exceeds the limit, with the flag that raises it.
func (b *requestBody) tooLarge(limit int64) error {
	detail := "the body exceeds the limit of " + strconv.FormatInt(limit, 10) + " bytes"
	failure := &errs.Error{Err: errs.TooLarge, Detail: detail}
	if limit == b.req.Limits.MaxValueBytes {
		failure.Detail += " for a value (--max-value-bytes)"
	} else {
		failure.Hint = "send a smaller body"
	}
	return failure
}

// reserve reserves memory for a buffer that grows by n bytes, until the request ends: from the arrival of the body
// until the command has been applied. A request waits for its body without a slot, because otherwise a few
// slow clients could occupy all slots.
//
// The first minBodyBuffer bytes of each body are not counted, so that clients with small values are always served.
// Their number is limited by the number of connections, and by bodyStreams for HTTP/2.
func (b *requestBody) reserve(n int) error {
	if n <= 0 {
		return nil
	}
	if budget := &b.req.Limits.Memory.Requests; !budget.TryReserve(b.req.Principal(), int64(n)) {
		if err := budget.CheckGrowth(b.req.Principal(), b.reserved, int64(n)); err != nil {
			return err
		}
		return &errs.Error{
			Err: budget.Name.Reached(),
			Detail: "request bodies on this member have reached the limit of " +
				strconv.FormatInt(budget.Limit, 10) + " bytes",
		}
	}
	b.reserved += int64(n)
	return nil
}

// resize is reserve for a buffer that can also shrink.
func (b *requestBody) resize(n int) error {
	if n < 0 {
		b.req.Limits.Memory.Requests.Release(b.req.Principal(), -int64(n))
		b.reserved += int64(n)
	}
	return b.reserve(n)
}

// read appends the body to buf, which is empty. The buffer never holds more than limit+1 bytes, and grows with the
// data that has arrived, not with the announced length. Reading ends at the request's deadline, or when nothing arrives
// for bodyIdleTimeout.
func (b *requestBody) read(buf []byte, limit int64) ([]byte, error) {
	announced := b.r.ContentLength // -1 if unknown
	if announced > limit {
		return buf, b.tooLarge(limit)
	}
	if announced == 0 {
		return buf, nil
	}

	if b.r.ProtoMajor > 1 {
		principal := b.req.Principal()
		if !b.streams.Acquire(principal, b.req.Limits.MaxInFlight) {
			return buf, errs.LimitInFlight.Reached()
		}
		defer b.streams.Release(principal)
	}
	if b.reserve(cap(buf)-minBodyBuffer) != nil {
		buf = nil // start with a smaller buffer
	}

	for {
		if len(buf) == cap(buf) {
			grown := growBody(buf, announced, limit)
			if err := b.reserve(cap(grown) - max(cap(buf), minBodyBuffer)); err != nil {
				return buf, err
			}
			buf = grown
		}

		b.armRead()
		n, err := b.r.Body.Read(buf[len(buf):min(int64(cap(buf)), limit+1)])
		buf = buf[:len(buf)+n]
		switch {
		case int64(len(buf)) > limit:
			return buf, b.tooLarge(limit)
		case err == io.EOF:
			b.pending = false
			// net/http removes the read deadline at the end of the body, so that it does not interrupt the wait for
			// raft. A test checks this.
			return buf, nil
		case errors.Is(err, os.ErrDeadlineExceeded):
			b.pending = false // the rest of the body is not needed
			return buf, badRequest("timed out reading the body after " + strconv.Itoa(len(buf)) + " bytes")
		case err != nil:
			return buf, badRequest("could not read the body: " + err.Error())
		}
	}
}

// readValue reads a body that is the value of a key. The value is valid until the request ends.
func (b *requestBody) readValue() (value []byte, err error) {
	b.value = b.buffers.get()
	*b.value, err = b.read((*b.value)[:0], b.req.Limits.MaxValueBytes)
	return *b.value, err
}

// readText is read for a body that may come from a text file. The limit applies both to the body and to its text.
func (b *requestBody) readText(limit int64) ([]byte, error) {
	buf := b.buffers.get()
	defer b.buffers.put(buf)
	var err error
	if *buf, err = b.read((*buf)[:0], limit); err != nil {
		return nil, err
	}
	text, err := textfile.Decode(*buf) // it takes the place of the buffer, whose memory stays reserved
	if err != nil {
		return nil, badRequest(err.Error())
	}
	if int64(len(text)) > limit {
		return nil, b.tooLarge(limit)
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
func (b *requestBody) armRead() {
	if b.readUntil.Equal(b.req.Deadline) {
		return
	}
	until := time.Now().Add(bodyIdleTimeout)
	if until.After(b.req.Deadline) {
		until = b.req.Deadline
	}
	b.setReadDeadline(until)
}

func (b *requestBody) setReadDeadline(t time.Time) {
	b.readUntil = t
	b.begun = true
	// This fails only in tests, whose bodies are in memory.
	_ = http.NewResponseController(b.w).SetReadDeadline(t)
}

// interruptRead interrupts a blocked read. Another goroutine may call it.
func (b *requestBody) interruptRead() {
	_ = http.NewResponseController(b.w).SetReadDeadline(time.Unix(1, 0)) // fails only in tests
}

// suspendDeadline must be called before a wait in the middle of a body. If the read deadline passes, HTTP/2 aborts the
// body, even while nothing is being read.
func (b *requestBody) suspendDeadline() {
	if b.pending {
		b.setReadDeadline(time.Time{})
	}
}

// readObject reads a JSON object into fields, and returns its text. Without a required field, the body may be empty.
func (b *requestBody) readObject(fields map[string]any, required string) ([]byte, error) {
	body, err := b.readText(maxJSONBytes)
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

// beforeResponse limits how long net/http waits for the rest of a body that was not read.
func (b *requestBody) beforeResponse(status int) {
	if !b.pending {
		return
	}
	// A client that sent Expect holds back its body until the first read. Package client does not, because it only
	// wants the confirmation; its requests with Expect always have an Idempotency-Key.
	holdsBack := b.r.Header["Expect"] != nil && b.r.Header["Idempotency-Key"] == nil
	sending := b.begun || !holdsBack
	if status >= 400 && mutates(b.r.Method) && sending {
		b.drain()
	} else {
		b.setReadDeadline(time.Now().Add(drainTime))
	}
}

// skipDrain keeps beforeResponse from waiting for the rest of the body.
func (b *requestBody) skipDrain() {
	if b.pending {
		b.setReadDeadline(time.Now().Add(drainTime))
		b.pending = false
	}
}

// drain reads the rest of the body, as long as it keeps arriving. A client that is still sending may otherwise never
// see the response: HTTP/1 closes the connection, and curl treats the end of an HTTP/2 stream as an error. A client
// that sent Expect waits until the body is read.
func (b *requestBody) drain() {
	until := time.Now().Add(bodyIdleTimeout)
	for time.Now().Before(until) {
		b.setReadDeadline(time.Now().Add(drainTime))
		if _, err := io.CopyN(io.Discard, b.r.Body, drainPiece); err != nil {
			break
		}
	}
	b.pending = false
}

// abandon keeps an error from waiting for the rest of a body that may have gigabytes. ServeHTTP then calls linger.
func (b *requestBody) abandon() {
	if !b.pending || !b.begun {
		return
	}
	b.pending = false
	b.abandoned = true
	if b.r.ProtoMajor == 1 {
		b.w.Header().Set("Connection", "close")
	}
}

// linger sends the response, and discards the body for a moment. Closing the connection at once would reset it, and a
// client that is still sending would never see the response.
func (b *requestBody) linger() {
	if http.NewResponseController(b.w).Flush() == nil {
		b.setReadDeadline(time.Now().Add(drainTime))
		_, _ = io.Copy(io.Discard, b.r.Body) // the request has already failed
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
