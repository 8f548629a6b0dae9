package httpapi

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strconv"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/strictjson"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
)

// entryReader reads the entries of an import, one per line.
type entryReader struct {
	lines   lineReader
	raw     []byte        // the last line
	json    kvjson.Reader // reused for each line
	limits  entryLimits
	restore bool  // the lines are a backup
	line    int64 // number of the last line that was read, starting at 1
	items   int64 // lines that are entries or deletes
	tokens  int64 // lines that are tokens
	ended   bool  // the trailer has been read
	highest int64 // highest revision that was read
}

// entryLimits are the limits for an entry of an import.
type entryLimits struct {
	key            int   // bytes
	value          int64 // bytes
	minTTL, maxTTL time.Duration
}

func newEntryReader(src io.Reader, l entryLimits, restore bool) entryReader {
	// The longest line has the longest value, with each byte escaped as \u0001.
	longest := 6*(int(l.value)+l.key) + minBodyBuffer
	return entryReader{lines: newLineReader(src, longest), limits: l, restore: restore}
}

// next returns the next entry, delete or token, and io.EOF after the last one.
func (r *entryReader) next() (e importEntry, err error) {
	for {
		line, err := r.lines.next()
		if err == io.EOF && r.restore && !r.ended {
			return e, r.broken("the backup ends after " + lineText(r.line) + ", without its `end` line")
		}
		if err == io.EOF {
			return e, err
		}
		r.line++
		r.raw = line
		r.json.Reset(line, r.line)
		switch {
		case errors.Is(err, errLineTooLong):
			return e, &errs.Error{
				Err: errs.TooLarge,
				Detail: lineText(r.line) + " exceeds the limit of " +
					strconv.Itoa(r.lines.limit) + " bytes",
			}
		case err != nil:
			return e, err
		case blank(line):
			continue
		case r.ended:
			return e, r.json.Invalid("unexpected line after the end of the export")
		}
		e, err = parseImportLine(&r.json, &r.limits)
		switch {
		case err != nil && r.lines.unterminated && r.restore:
			return e, r.broken(lineText(r.line) + " is truncated")
		case err == nil && r.restore && e.revision > kv.MaxStoredRevision:
			err = r.json.Invalid("revisions of a backup must not exceed " + strconv.Itoa(kv.MaxStoredRevision))
		}
		if err != nil {
			return e, err
		}
		r.highest = max(r.highest, e.revision)
		switch {
		case e.token != "":
			r.tokens++
			return e, nil
		case !e.end:
			r.items++
			if !e.timeToLive(r.restore) {
				return e, r.json.Invalid("expires must be within " + kvjson.MaxTTL.String() + ", the maximum TTL of a lease")
			}
			return e, nil
		}
		if err := r.checkTrailer(&e); err != nil {
			return e, err
		}
		r.ended = true // only blank lines may follow
	}
}

// checkTrailer compares the numbers in the last line of an export with the lines that were read.
func (r *entryReader) checkTrailer(trailer *importEntry) error {
	const incomplete = "line %d: the last line says %d %s, but there are %d; the export is incomplete"
	if trailer.items != r.items {
		return r.broken(fmt.Sprintf(incomplete, r.line, trailer.items, "items", r.items))
	}
	if trailer.tokens != r.tokens {
		return r.broken(fmt.Sprintf(incomplete, r.line, trailer.tokens, "tokens", r.tokens))
	}
	return nil
}

// broken returns the error for an incomplete export.
func (r *entryReader) broken(what string) error {
	err := errs.BadRequest
	if r.restore {
		err = errs.Incomplete
	}
	return &errs.Error{Err: err, Detail: what}
}

// importEntry is one line of an import: a put, a delete, a token, or the trailer of an export.
type importEntry struct {
	key     string
	value   []byte // may be part of the line; nil unless this is a put
	delete  bool
	ttl     time.Duration
	lease   int64
	expires time.Time // zero if the line does not set it
	expired bool      // expires has passed

	protected bool // the exporting cluster required authentication

	revision int64 // of the last change; in a trailer, that of the export
	replaces int64 // see BackupLine.Replaces

	token string // its name; value is then a kv.SavedToken

	end           bool // a trailer, with the numbers of items and tokens
	items, tokens int64
}

var lineFields = strictjson.Fields{"key", "value", "key_b64", "value_b64", "create_revision", "mod_revision", "version",
	"ttl", "lease", "expires", "delete", "end", "items", "revision", "token", "tokens", "protected", "replaces"}

// parseImportLine parses the line in r. The value of the entry may be part of the line.
func parseImportLine(r *kvjson.Reader, l *entryLimits) (e importEntry, err error) {
	seen, err := r.Object(lineFields, func(name string) (err error) {
		switch name {
		case "key", "key_b64":
			e.key, err = r.Key(name == "key_b64", l.key)
		case "value", "value_b64":
			e.value, err = r.Value(name == "value_b64", l.value)
		case "ttl":
			e.ttl, err = r.TTLBetween(l.minTTL, l.maxTTL)
		case "lease":
			e.lease, err = r.Lease()
		case "expires":
			e.expires, err = r.Time()
		case "delete":
			e.delete = true
			err = readTrue(r)
		case "protected":
			e.protected = true
			err = readTrue(r)
		case "end":
			e.end = true
			err = readTrue(r)
		case "items":
			e.items, err = r.Integer(0, math.MaxInt64)
		case "tokens":
			e.tokens, err = r.Integer(0, math.MaxInt64)
		case "replaces":
			e.replaces, err = r.Integer(0, math.MaxInt64)
		case "token":
			e.token, err = r.Key(false, kv.MaxSavedName)
		case "mod_revision", "revision":
			e.revision, err = r.Integer(0, math.MaxInt64)
		default: // revisions from the export are ignored, because a put creates its own
			_, err = r.Integer(0, math.MaxInt64)
		}
		return err
	})
	if err == nil {
		err = e.check(r, seen)
	}
	return e, err
}

// check rejects fields that cannot be combined.
func (e *importEntry) check(r *kvjson.Reader, seen strictjson.Seen) error {
	if trailerFields := seen.Count("end", "items", "revision", "tokens"); trailerFields > 0 {
		complete := seen.Count("end", "items", "revision") == 3
		hasOthers := seen.Count(lineFields...) > trailerFields
		if !complete || hasOthers {
			return r.Invalid("the last line of an export has exactly the fields end, items and revision, " +
				"and optionally tokens; other lines have none of them")
		}
		return nil
	}
	if e.token != "" {
		if seen.Count("value_b64") == 0 || seen.Count(lineFields...) != 2 {
			return r.Invalid("a token has exactly the fields token and value_b64")
		}
		return nil
	}
	if err := r.OneOf(seen, "key", "key_b64"); err != nil {
		return err
	}
	if e.delete {
		if seen.Count("value", "value_b64", "ttl", "lease", "expires") > 0 {
			return r.Invalid("a delete cannot have a value, ttl, lease or expires")
		}
		return nil
	}
	if seen.Count("ttl") > 0 && seen.Count("lease", "expires") == 1 { // an export has all three
		return r.Invalid("ttl cannot be combined with lease or expires")
	}
	return r.OneOf(seen, "value", "value_b64")
}

// clockSkew is the maximum difference between the clocks of two clusters.
const clockSkew = 24 * time.Hour

// timeToLive converts expires to the remaining TTL. It returns false if the remaining TTL of an ordinary import is
// longer than a lease can last.
//
// It drops the entry's lease ID, even in a restore. Keys get new create revisions in the order of the lines, which can
// change the winner of an etcd lock or election. The previous winner must learn that its lease has ended.
func (e *importEntry) timeToLive(restore bool) bool {
	if e.expires.IsZero() {
		return true
	}
	left := time.Until(e.expires)
	longest := kvjson.MaxTTL
	if restore { // the clock of the old cluster may have been ahead
		longest = cmp.Or(e.ttl, kv.MaxTTL)
	}
	e.expired = left <= 0
	e.ttl = min(max(left.Truncate(time.Millisecond), kvjson.MinTTL), longest)
	e.lease = 0
	return restore || left <= kvjson.MaxTTL+clockSkew
}

func (e *importEntry) size() int { return len(e.key) + len(e.value) }

func (e *importEntry) op(create bool) kv.TxnOp {
	if e.delete {
		return kv.TxnOp{Op: kv.OpDeleteRange, Span: kv.SingleKey(e.key)}
	}
	return kv.TxnOp{
		Op:         kv.OpPut,
		Key:        e.key,
		Value:      e.value,
		TTL:        e.ttl,
		Lease:      e.lease,
		KeepLease:  !e.expires.IsZero(), // the export may be from this cluster, where the lease is still in use
		CreateOnly: create,
	}
}

// readTrue reads a field that is either true or omitted.
func readTrue(r *kvjson.Reader) error {
	if on, err := r.Bool(); err != nil || !on {
		return r.Invalid("must be true; otherwise, omit the field")
	}
	return nil
}

// lineReader splits the data of src into lines. It holds one line at a time.
type lineReader struct {
	src          *bufio.Reader
	limit        int               // maximum bytes per line
	reserve      func(n int) error // called when buf grows or shrinks by n bytes
	buf          []byte            // the last line, if it did not fit into the buffer of src
	unterminated bool              // the last line did not end with a line break
	err          error
}

const lineBuffer = 32 << 10

var errLineTooLong = errors.New("the line is too long")

func newLineReader(src io.Reader, limit int) lineReader {
	return lineReader{src: bufio.NewReaderSize(src, lineBuffer), limit: limit, reserve: func(int) error { return nil }}
}

// next returns the next line without its line break, which is optional in the last line. The line is valid until the
// next call. After an error, including io.EOF, all calls return the same error.
func (l *lineReader) next() (line []byte, err error) {
	if l.err != nil {
		return nil, l.err
	}
	line, l.err = l.read()
	line = bytes.TrimSuffix(line, []byte("\n"))
	if len(line) > l.limit {
		l.err = errLineTooLong
	}
	l.unterminated = l.err == io.EOF && len(line) > 0
	if l.unterminated {
		return line, nil
	}
	return line, l.err
}

// read reads up to a line break, but not much beyond the limit. The memory for a long line grows with the data that has
// arrived, and is released when the next line is read.
func (l *lineReader) read() ([]byte, error) {
	if err := l.reserve(-cap(l.buf)); err != nil {
		return nil, err
	}
	l.buf = nil
	for {
		part, err := l.src.ReadSlice('\n')
		if err != bufio.ErrBufferFull && l.buf == nil {
			return part, err
		}
		if len(l.buf)+len(part)+lineBuffer > cap(l.buf) { // includes what is arriving in the buffer of src
			size := min(2*len(l.buf)+3*lineBuffer, l.limit+lineBuffer)
			if err := l.reserve(size - cap(l.buf)); err != nil {
				return nil, err
			}
			l.buf = append(make([]byte, 0, size), l.buf...)
		}
		l.buf = append(l.buf, part...)
		if err != bufio.ErrBufferFull || len(l.buf) > l.limit {
			return l.buf, err
		}
	}
}

// bodyReader reads a body of any length. The body may take long, but it must keep arriving: the read deadline moves
// with it.
//
// The client must also send at a minimum rate, not counting the time that raft takes. Otherwise a client that sends a
// byte now and then could occupy one of the few slots for imports forever. An explicit timeout= also ends the body.
type bodyReader struct {
	c        *Call
	waited   time.Duration // time spent waiting for the client
	received int           // bytes that arrived in this time
}

const (
	importProgress = 30 * time.Second // in this much waiting time, at least importPiece bytes must arrive
	importPiece    = 64 << 10
)

// errBodyStopped is wrapped by all errors of bodyReader.
var errBodyStopped = errors.New("the body ended early")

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
	return n, fmt.Errorf("%w: %v", errBodyStopped, err)
}

func blank(line []byte) bool { return len(bytes.TrimLeft(line, " \t\r")) == 0 }

func lineText(line int64) string { return "line " + strconv.FormatInt(line, 10) }
