package httpapi

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"pontoon/internal/frontend/importer"
)

// bodyReader reads a body of any length. The body may take long, but it must keep arriving: the read deadline moves
// with it.
//
// The client must also send at a minimum rate, not counting the time that raft takes. Otherwise a client that sends a
// byte now and then could occupy one of the few slots for imports forever. An explicit timeout= also ends the body.
//
// All errors except io.EOF wrap importer.ErrBodyStopped.
type bodyReader struct {
	body       *requestBody
	hasTimeout bool // the request has timeout=

	waited   time.Duration // time spent waiting for the client
	received int           // bytes that arrived in this time
}

const (
	importProgress = 30 * time.Second // in this much waiting time, at least importPiece bytes must arrive
	importPiece    = 64 << 10
)

func (b *bodyReader) Read(p []byte) (int, error) {
	body := b.body
	if !body.pending {
		return 0, io.EOF
	}
	start := time.Now()
	until := start.Add(min(bodyIdleTimeout, importProgress-b.waited))
	if b.hasTimeout && body.req.Deadline.Before(until) {
		until = body.req.Deadline
	}
	body.setReadDeadline(until)
	n, err := body.r.Body.Read(p)
	b.waited += time.Since(start)
	b.received += n
	if b.received >= importPiece {
		b.waited = 0
		b.received = 0
	}
	late := errors.Is(err, os.ErrDeadlineExceeded)
	switch {
	case err == io.EOF:
		body.pending = false
		return n, io.EOF
	case late && until.Equal(body.req.Deadline):
		err = errors.New("the timeout has expired")
	case b.waited >= importProgress:
		err = fmt.Errorf("received only %d bytes in %v; the minimum is %d", b.received, importProgress, importPiece)
	case late:
		err = fmt.Errorf("received nothing for %v", bodyIdleTimeout)
	case err == nil:
		return n, nil
	}
	if late {
		body.pending = false // the rest of the body is not needed, so keep the deadline
	}
	return n, fmt.Errorf("%w: %v", importer.ErrBodyStopped, err)
}
