package access

import (
	"errors"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// etcd's API tells a client only "permission denied". So the member logs which right was missing; otherwise, the
// operator would have to guess which keys a program uses.

// denial is the cause of an error from MissingRight.
type denial struct {
	error        // errs.Forbidden, or errs.Unauthenticated for a client without a token
	right string // what the client may not do
	lacks keyAccess
}

func (d *denial) Unwrap() error { return d.error }

// keyAccess is the right to read or to write the keys of a span. The zero keyAccess stands for no keys.
type keyAccess struct {
	verb string // "read" or "write"
	kind kv.Access
	span record.Span
}

func toRead(span record.Span) keyAccess  { return keyAccess{"read", kv.Reading, span} }
func toWrite(span record.Span) keyAccess { return keyAccess{"write", kv.Writing, span} }

// firstMissing returns the first of the needed rights that the client lacks, if there is one.
func (c *Caller) firstMissing(needed []keyAccess) keyAccess {
	rights := c.CurrentRights()
	for _, need := range needed {
		if !rights.Allows(need.span, need.kind) {
			return need
		}
	}
	return keyAccess{}
}

func readsOf(spans []record.Span) (needed []keyAccess) {
	for _, span := range spans {
		needed = append(needed, toRead(span))
	}
	return needed
}

// accessesOf lists the keys that a command names. It serves only to explain a refusal; kv.State.Allowed decides.
func accessesOf(c *kv.Command) []keyAccess {
	switch c.Op {
	case kv.OpPut, kv.OpDelete:
		return []keyAccess{toWrite(record.SingleKey(c.Key))}
	case kv.OpDeleteRange:
		return []keyAccess{toWrite(c.Span)}
	case kv.OpCompact:
		return []keyAccess{toWrite(record.Span{})}
	case kv.OpTxn:
		return appendAccesses(nil, c.Txn)
	}
	return nil
}

func appendAccesses(needed []keyAccess, t *kv.Txn) []keyAccess {
	for _, comparison := range t.If {
		span := comparison.Span
		if comparison.Key != "" {
			span = record.SingleKey(comparison.Key)
		}
		needed = append(needed, toRead(span))
	}
	for _, op := range slices.Concat(t.Then, t.Else) {
		switch op.Op {
		case kv.OpPut:
			needed = append(needed, toWrite(record.SingleKey(op.Key)))
		case kv.OpDeleteRange:
			needed = append(needed, toWrite(op.Span))
		case kv.OpTxn:
			needed = appendAccesses(needed, op.Txn)
		default:
			needed = append(needed, toRead(op.Span))
		}
	}
	return needed
}

// LogDenial logs a call that has failed with err, if the reason is a missing right. The line has no values. A client
// that was not identified has no line, because anyone could otherwise fill the log.
func (a *Access) LogDenial(token *kv.Token, call, from string, err error) {
	d, isDenial := errors.AsType[*denial](err)
	if token == nil || (!isDenial && !errors.Is(err, errs.Forbidden)) {
		return
	}
	line := denialLine{call: call}
	if isDenial {
		line.right = d.right
		line.verb = d.lacks.verb
		line.start = LogName(d.lacks.span.Start)
		line.end = LogName(d.lacks.span.End)
	}
	omitted, ok := a.denials.record(token.Name, line, time.Now())
	if !ok {
		return
	}

	fields := []zap.Field{zap.String("token", LogName(token.Name)), zap.String("call", call)}
	switch {
	case !isDenial:
	case line.verb == "":
		fields = append(fields, zap.String("lacks", "the right "+line.right))
	case d.lacks.span.IsSingleKey():
		fields = append(fields, zap.String("lacks", line.verb), zap.String("key", line.start))
	default:
		fields = append(fields, zap.String("lacks", line.verb), zap.Strings("range", []string{line.start, line.end}))
	}
	fields = append(fields, zap.String("from", from))
	if omitted > 0 {
		fields = append(fields, zap.Int("omitted", omitted))
	}
	a.Log.Warn("denied a call of etcd's API: the token or user lacks a right", fields...)
}

// Each token has at most maxDenialLines lines in a denialPeriod, and they all differ. So a program that repeats one call
// hides neither its other calls nor those of other programs.
const (
	maxDenialLines = 10
	denialPeriod   = time.Minute
)

// denialLine is what distinguishes the lines of one token.
type denialLine struct{ call, right, verb, start, end string }

// denials limits the lines of LogDenial.
type denials struct {
	mu struct {
		sync.Mutex
		began   time.Time
		lines   map[string][]denialLine // of each token in the current period
		omitted map[string]int          // calls of each token since its last line
	}
}

// record reports whether to write a line. omitted is the number of the token's calls since its last line.
func (d *denials) record(token string, line denialLine, now time.Time) (omitted int, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.omitted == nil {
		d.mu.omitted = map[string]int{}
	}
	if now.Sub(d.mu.began) >= denialPeriod {
		d.mu.began = now
		d.mu.lines = map[string][]denialLine{}
	}

	written := d.mu.lines[token]
	if len(written) == maxDenialLines || slices.Contains(written, line) {
		d.mu.omitted[token]++
		return 0, false
	}
	d.mu.lines[token] = append(written, line)
	omitted = d.mu.omitted[token]
	delete(d.mu.omitted, token)
	return omitted, true
}
