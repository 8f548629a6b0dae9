package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"time"

	"pontoon/api"
)

// A member without a response may have stopped or may be unreachable. So a request that can be
// retried waits for each member only for a third of the remaining time, within these limits.
const (
	minAttemptTimeout = time.Second
	maxAttemptTimeout = 5 * time.Second

	// largeWriteBytes is the smallest size at which a copy of a write can slow down the cluster. See
	// request.confirmedTimeout.
	largeWriteBytes = 4 << 10

	// longAttemptTimeout is for requests whose duration depends on the size of the store.
	longAttemptTimeout = 10 * time.Minute

	minRetryDelay = 50 * time.Millisecond // after all members have failed
	maxRetryDelay = time.Second
)

// Error is an error response. Its Status is 0 if no member has responded, even if a proxy has.
type Error = api.Error

// request is a request that can be sent to several members in turn.
type request struct {
	method, path, query string // percent-encoded
	header              http.Header
	body                []byte
	stream              io.Reader     // instead of body; can be read only once
	sendAsPost          bool          // see asPost
	repeatable          bool          // a retry does no harm
	finalCode           api.Code      // an error with this code is the result, even if it is temporary
	long                bool          // an attempt may take longAttemptTimeout, even beyond Options.Timeout
	held                time.Duration // how long the member may delay its response on purpose, beyond Options.Timeout
	idleTimeout         time.Duration // maximum pause within the response; the default is maxAttemptTimeout
	maxTimeout          time.Duration // maximum time for a retryable attempt; the default is maxAttemptTimeout
	maxPause            time.Duration // maximum time between attempts; the default is maxRetryDelay

	// cluster, if set, points to the ID of the cluster that has sent the earlier parts of a list or a watch, or to "".
	// If another cluster responds, the request fails, and the ID becomes that of the other cluster.
	cluster *string

	// readResponse reads a 2xx response. If it returns a connectionError, the request is sent to
	// the next member.
	readResponse func(header http.Header, body io.Reader) error

	endpoint  uint32    // of the latest attempt, as Client.current
	sentAt    time.Time // start of the latest attempt
	final     bool      // the request must not be retried
	uncertain bool      // an earlier attempt may have taken effect, or may do so later
	// minTimeout is the minimum time for an attempt: twice that of the slowest error response. With
	// less time, an attempt could end without a response, and the outcome of a write would be
	// unknown.
	minTimeout time.Duration
	// confirmedTimeout is the time for an attempt once the member has confirmed that it is reading the
	// body, with 100 Continue (RFC 9110, 10.1.1). That member is not frozen, so the cluster is probably
	// slow, and a copy would make it slower. The value is half of the time for the call, which leaves
	// enough for other members. It is zero for small writes. It is also zero once an attempt has used
	// up this time, because the confirmation may have come from a proxy in front of a frozen member.
	confirmedTimeout time.Duration
}

// makeIdempotent makes a write safe to retry: members execute it only once per key.
func (r *request) makeIdempotent() {
	r.set("Idempotency-Key", rand.Text())
	r.repeatable = true
}

// copyLinesTo makes the request ask for NDJSON, and copy the response to w.
func (r *request) copyLinesTo(w io.Writer) {
	r.set("Accept", "application/x-ndjson, application/problem+json")
	if r.long {
		r.idleTimeout = longAttemptTimeout
	}
	r.readResponse = func(_ http.Header, body io.Reader) error {
		r.final = true // another attempt would append to what has been written to w
		_, err := io.Copy(w, body)
		return err
	}
}

func (r *request) set(name, value string) {
	if r.header == nil {
		r.header = http.Header{}
	}
	r.header.Set(name, value)
}

// String names the request in errors. It omits the query, unless that has the key or the name instead of the path.
func (r *request) String() string {
	if r.query != "" && (r.path == "/v1/kv/" || r.path == "/v1/tokens/") {
		return r.method + " " + r.path + "?" + r.query
	}
	return r.method + " " + r.path
}

func (r *request) isRead() bool { return r.method == http.MethodGet || r.method == http.MethodHead }

// asPost returns a read in the form that etcd's client URL requires. It remains a read, with the response of a read.
func (r *request) asPost() *request {
	post := *r
	post.sendAsPost = true
	post.query = strings.TrimPrefix(r.query+"&"+api.ReadOption, "&")
	return &post
}

// obtainsToken reports whether the response may contain a token, and the request a password.
func (r *request) obtainsToken() bool {
	isAboutCredentials := strings.HasPrefix(r.path, "/v1/tokens") || strings.HasPrefix(r.path, "/v3/auth/")
	return r.method == http.MethodPost && isAboutCredentials
}

// send sends the request to one member after the other, until one of them responds with a final
// result or the time is over.
func (c *Client) send(ctx context.Context, r *request) error {
	if c.clearText != nil && r.obtainsToken() {
		return c.clearText
	}
	start := time.Now()
	deadline, bounded := ctx.Deadline()
	if !bounded {
		deadline = start.Add(cmp.Or(c.options.Timeout, 10*time.Second))
	}

	if len(r.body) >= largeWriteBytes && r.header.Get("Idempotency-Key") != "" {
		r.set("Expect", "100-continue") // the transports send the body without waiting for the response
		r.confirmedTimeout = min(deadline.Sub(start)/2, maxAttemptTimeout)
	}

	pause := minRetryDelay
	r.uncertain = false
	var lastReply *Error // the latest response or untrusted certificate, which is more useful than a later timeout
	for attempts := 1; ; attempts++ {
		r.endpoint = c.current.Load()
		r.sentAt = time.Now()
		err := c.attemptWithLogin(ctx, r, deadline)
		if err == nil {
			return nil
		}

		if r.finalCode != "" && errors.Is(err, r.finalCode) {
			return err
		}

		var stopErr error
		e, _ := errors.AsType[*Error](err)
		again := r.shouldRetry(e, attempts < len(c.endpoints))
		if again || IsTemporary(err) { // even if this request cannot be retried, the next one avoids the member
			c.switchEndpoint(r.endpoint)
		}
		if again {
			if e.Status != 0 && !r.isRead() {
				r.minTimeout = max(r.minTimeout, 2*time.Since(r.sentAt))
			}
			if time.Since(r.sentAt) >= r.confirmedTimeout {
				r.confirmedTimeout = 0
			}
			if attempts%len(c.endpoints) == 0 {
				if time.Since(start) > time.Second {
					c.reportRetry(cmp.Or(lastReply, e))
				}
				sleep(ctx, min(time.Until(deadline), pause/2+mathrand.N(pause/2)))
				pause = min(2*pause, cmp.Or(r.maxPause, maxRetryDelay))
			}
			stopErr = context.Cause(ctx)
			if stopErr == nil && time.Until(deadline) <= r.timeToRetry(e) {
				stopErr = context.DeadlineExceeded
			}
		}

		if e != nil && r.uncertain && !r.isDefinitive(e.Code) {
			e.Outcome = api.OutcomeUnknown
		}
		if e != nil && (e.Status != 0 || e.Reason == api.ReasonUntrusted || e.Reason == api.ReasonNotMember) {
			lastReply = e
		}
		if stopErr != nil && lastReply != nil && lastReply != e {
			lastReply.Outcome = e.Outcome
			err = lastReply
		}
		switch {
		case stopErr != nil:
			return fmt.Errorf("%v: %w: %w", r, stopErr, err)
		case !again:
			return fmt.Errorf("%v: %w", r, err)
		}
		r.uncertain = r.uncertain || e.Outcome == api.OutcomeUnknown
	}
}

func (c *Client) reportRetry(err error) {
	if c.options.OnRetry != nil {
		c.options.OnRetry(err)
	}
}

// timeToRetry returns how much time must be left for another attempt after the error e. If the outcome is already
// unknown, even a short attempt cannot make the result worse.
func (r *request) timeToRetry(e *Error) time.Duration {
	if r.uncertain || e.Outcome == api.OutcomeUnknown {
		return 0
	}
	return r.minTimeout
}

// sendDelete is like send, for a request that adds no data. A full cluster cannot store the result for an
// Idempotency-Key, but deletes are how to free space. So the request is then sent without the key, and is no longer
// retried if it may have taken effect.
func (c *Client) sendDelete(ctx context.Context, r *request) error {
	err := c.send(ctx, r)
	isFull := errors.Is(err, api.CodeDiskLow) || errors.Is(err, api.CodeMemoryLow)
	if !isFull || r.uncertain {
		return err
	}
	r.header.Del("Idempotency-Key")
	r.repeatable = false
	return c.send(ctx, r)
}

// switchEndpoint makes the next request use another endpoint, unless another goroutine has already
// switched from this one.
func (c *Client) switchEndpoint(at uint32) { c.current.CompareAndSwap(at, at+1) }

// shouldRetry reports whether to try another member. others means that some have not been tried
// yet.
func (r *request) shouldRetry(e *Error, others bool) bool {
	switch {
	case e == nil, r.final:
		return false
	case e.Outcome == api.OutcomeUnknown && !r.repeatable:
		return false // the request could take effect twice
	case e.Status != 0 && r.stream != nil:
		return false // a part of the stream may have been read
	case e.Status == http.StatusInternalServerError, e.Reason == api.ReasonCertificateRejected:
		return others
	}
	return IsTemporary(e)
}

// IsTemporary reports whether err means that the cluster is unreachable, unavailable or overloaded, so that a retry
// may succeed without any other action.
func IsTemporary(err error) bool {
	e, _ := errors.AsType[*Error](err)
	if e == nil {
		return false
	}
	switch e.Status {
	case 0, http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable:
		return true
	case http.StatusGatewayTimeout:
		return e.Code != api.CodeMemberSilent && e.Code != api.CodeTransferTimeout
	}
	return false
}

// isDefinitive reports whether an error response also applies to earlier attempts. This is true if
// it depends on the state, which records each Idempotency-Key; other errors say nothing about
// earlier attempts.
func (r *request) isDefinitive(code api.Code) bool {
	return r.isRead() || code == api.CodePreconditionFailed || code == api.CodeLeaseNotFound
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// connectionError wraps the reason why no member has responded, as opposed to a member's error response.
type connectionError struct{ error }

var errNoResponse = errors.New("timed out")

// attempt sends the request to one member. It stops waiting when neither side has made progress for
// some time.
func (c *Client) attempt(ctx context.Context, r *request, deadline time.Time) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := newAttemptTimer(r.attemptTimeout(time.Until(deadline)), func() { cancel(errNoResponse) })
	defer timer.Stop()

	var connected atomic.Bool
	confirmedTimeout := r.confirmedTimeout
	trace := httptrace.ClientTrace{
		GotConn:        func(httptrace.GotConnInfo) { connected.Store(true) },
		Got100Continue: func() { timer.extend(min(confirmedTimeout, time.Until(deadline))) },
	}
	ctx = httptrace.WithClientTrace(ctx, &trace)

	endpoint := c.endpoints[int(r.endpoint)%len(c.endpoints)]
	creds := c.credentials.Load()
	err := c.roundTrip(ctx, creds, r, endpoint, timer)
	if isTrustError(err) && r.stream == nil {
		// The secret or the CA may have been rotated. The member has not executed the request, so it can be sent again.
		reloadErr := c.readFiles()
		if reloadErr == nil && c.credentials.Load() != creds {
			err = c.roundTrip(ctx, c.credentials.Load(), r, endpoint, timer)
		}
	}

	if connected.Load() && context.Cause(ctx) == errNoResponse {
		creds.transport.CloseIdleConnections() // they may lead to the same member, and each would use up an attempt
	}

	broken, is := errors.AsType[connectionError](err)
	if !is {
		return err
	}
	e := noResponseError(ctx, endpoint, broken)
	if connected.Load() && !r.isRead() {
		e.Outcome = api.OutcomeUnknown
	}
	return e
}

// attemptTimer ends an attempt. Its methods are safe for concurrent use.
type attemptTimer struct {
	*time.Timer
	timeout atomic.Int64 // a time.Duration: how long to wait for the member until its response begins
}

func newAttemptTimer(timeout time.Duration, expired func()) *attemptTimer {
	t := &attemptTimer{Timer: time.AfterFunc(timeout, expired)}
	t.timeout.Store(int64(timeout))
	return t
}

func (t *attemptTimer) restart() { t.Reset(time.Duration(t.timeout.Load())) }

// extend restarts the timer with a new timeout, unless the current one is longer.
func (t *attemptTimer) extend(timeout time.Duration) {
	if int64(timeout) > t.timeout.Load() {
		t.timeout.Store(int64(timeout))
		t.restart()
	}
}

// attemptTimeout returns how long to wait for one member, given the time that is left for the request.
func (r *request) attemptTimeout(left time.Duration) time.Duration {
	switch {
	case r.long:
		return longAttemptTimeout
	case r.repeatable:
		return min(left, max(left/3, minAttemptTimeout, r.minTimeout), cmp.Or(r.maxTimeout, maxAttemptTimeout))
	}
	return left + r.held
}

// findAvailableMember makes the next request go to a member that has just served a read. It is for
// requests that cannot quickly move on to another member.
func (c *Client) findAvailableMember(ctx context.Context) error {
	if err := c.Do(ctx, http.MethodGet, "/v1/kv?limit=1", nil, nil); IsTemporary(err) {
		return err
	}
	return nil // any other error, such as a missing right, does not apply to the next request
}

// noResponseError describes a failed connection. If ctx has ended, its cause is the reason.
func noResponseError(ctx context.Context, endpoint string, broken connectionError) *Error {
	err := broken.error
	_, isForeign := errors.AsType[foreignResponse](err)
	if cause := context.Cause(ctx); cause != nil && !isForeign {
		err = cause
	}
	var reason api.Reason
	if op, is := errors.AsType[*net.OpError](err); is && op.Op == "dial" { // its text would repeat the address
		reason = api.ReasonNotConnected
		err = fmt.Errorf("dial: %w", op.Err)
	}

	e := &Error{
		Title:   "No response",
		Reason:  reason,
		Detail:  endpoint + ": " + err.Error(),
		Outcome: api.OutcomeNotApplied,
		Hint:    "check that the members are running, and that the endpoints are their client ports",
	}
	if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
		e.Hint = "the member does not use TLS: remove the TLS options, such as the secret file, " +
			"or check the member's configuration"
	} else if isTrustError(broken) {
		e.Reason = api.ReasonUntrusted
		e.Hint = "check that the secret file, or the CA certificate, is the same as that of the members"
	} else if isForeign {
		e.Reason = api.ReasonNotMember
		e.Hint = foreignHint
	}
	return e
}

// isTrustError reports whether the member or the client has rejected the other's credentials, so
// that the request was not executed.
func isTrustError(err error) bool {
	if e, is := errors.AsType[*Error](err); is {
		return e.Status == http.StatusUnauthorized
	}
	broken, _ := errors.AsType[connectionError](err)
	_, unknown := errors.AsType[*tls.CertificateVerificationError](broken.error)
	return unknown
}

// roundTrip sends the request and reads the response. The timer runs only while the client waits
// for the member.
func (c *Client) roundTrip(ctx context.Context, creds *credentials, r *request, endpoint string, timer *attemptTimer) error {
	target := endpoint + r.path
	if r.query != "" {
		target += "?" + r.query
	}
	method := r.method
	if r.sendAsPost {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, target, nil)
	if err != nil {
		return err
	}
	req.Header.Set("Accept", "application/json")
	if c.options.CommandHints {
		req.Header.Set(api.HintsHeader, api.HintsForCommands)
	}
	if creds.token != "" {
		req.Header.Set("Authorization", "Bearer "+creds.token)
	}
	maps.Copy(req.Header, r.header)

	stop := func() { timer.Stop() }
	transport := creds.transport
	if r.stream != nil {
		transport = creds.uploads
		req.Body = io.NopCloser(&timedBody{r.stream, stop, timer.restart})
	} else if len(r.body) > 0 {
		req.Body = io.NopCloser(&timedBody{bytes.NewReader(r.body), stop, timer.restart})
		req.ContentLength = int64(len(r.body))
	}

	resp, err := transport.RoundTrip(req)
	if err != nil {
		return transportError(endpoint, err)
	}
	defer resp.Body.Close()
	if r.isRead() && !r.sendAsPost && resp.Header.Get(api.ReadWithHeader) == http.MethodPost {
		// The client does not remember this response, because the next request may reach an older member.
		_, _ = io.CopyN(io.Discard, resp.Body, maxErrorBytes) // only so that the connection can be reused
		return c.roundTrip(ctx, creds, r.asPost(), endpoint, timer)
	}
	timer.Stop()
	startIdle := func() { timer.Reset(cmp.Or(r.idleTimeout, maxAttemptTimeout)) }
	body := &timedBody{resp.Body, startIdle, stop}
	if resp.StatusCode == http.StatusServiceUnavailable && resp.Close {
		transport.CloseIdleConnections() // the member wants its clients to reconnect
	}
	if err := c.checkCluster(r, resp); err != nil {
		return err
	}
	if resp.StatusCode/100 != 2 {
		return r.readError(resp, body)
	}
	content, err := r.checkSuccess(resp, body)
	if err != nil {
		return err
	}
	if !r.isRead() {
		c.noteWrite(resp.Header)
	}
	return r.readResponse(resp.Header, content)
}

// transportError returns the error for a request without a response. If the member has refused the TLS
// handshake because of the client's certificate, the error is that of a request without valid
// credentials: the request was not executed, and waiting does not help.
func transportError(endpoint string, err error) error {
	alert, is := errors.AsType[*net.OpError](err) // crypto/tls has no type for the alerts that it receives
	if !is || alert.Op != "remote error" || !strings.Contains(alert.Err.Error(), "certificate") {
		return connectionError{err}
	}
	return &Error{
		Title:   "Client certificate missing or rejected",
		Reason:  api.ReasonCertificateRejected,
		Detail:  endpoint + ": " + alert.Error(),
		Status:  http.StatusUnauthorized,
		Code:    api.CodeUnauthenticated,
		Outcome: api.OutcomeNotApplied,
		Hint:    "use a valid client certificate from a CA that the members trust",
	}
}

// timedBody calls before and after at the start and the end of each Read.
type timedBody struct {
	io.Reader
	before, after func()
}

func (t *timedBody) Read(p []byte) (int, error) {
	t.before()
	defer t.after()
	n, err := t.Reader.Read(p)
	if err != nil && err != io.EOF {
		err = connectionError{err}
	}
	return n, err
}
