package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/frontend"
)

// An export has all entries of a span at one revision, one per line (application/x-ndjson), and an api.Trailer as the
// last line. It reads a copy-on-write clone, so it does not block writers, and its own memory does not depend on the
// size of the store. It does keep entries in memory that are overwritten meanwhile, so Limits.MaxExports limits the
// number of concurrent exports. With tokens=true, a line for each token precedes the entries, so that a restore knows
// the tokens before it writes a key (see anonymous.go).
//
// The trailer guarantees that the export is complete. It is therefore written only after the read has succeeded. After
// an error, the connection is aborted, so that clients that ignore the trailer detect the error as well. If the
// export has to free its memory (see frontend.PinBackup), it first sends an api.Error in place of the trailer.

var headerNDJSON = []string{"application/x-ndjson"}

func (c *Call) serveExport() error {
	const all = "Accept: application/x-ndjson"
	if err := c.rejectOptions(all, optLimit|optAfter|optCount|optReverse|optDelimiter); err != nil {
		return err
	}
	if c.r.Method != http.MethodHead {
		return c.longRead(c.export)
	}
	if err := c.readView(c.exportHeaders); err != nil {
		return err
	}
	c.WriteHeader(http.StatusOK)
	return nil
}

func (c *Call) exportHeaders(v *kv.View) {
	c.setRevision(v.Revision())
	c.w.Header()["Content-Type"] = headerNDJSON
	c.safetyHeaders()
}

func (c *Call) export() error {
	if err := c.req.Acquire(c.api.limits.MaxInFlight); err != nil {
		return err
	}
	release := sync.OnceFunc(c.req.Release) // only the wait on the store needs a slot
	defer release()

	// The deadline applies to the wait for the clone. After that, the client must keep reading.
	ctx, cancel := c.req.WithDeadline()
	defer cancel()

	p := c.startPieces(headerNDJSON)
	flush := http.NewResponseController(c.w)
	end := api.Trailer{End: true}
	err := c.api.backend.Read(ctx, c.read, true, func(v *kv.View) (err error) {
		if err := c.req.StillAllowed(); err != nil {
			return err
		}
		release()
		pinned, pin := frontend.PinBackup(context.Background(), c.api.backend, &c.api.limits, c.interruptWrite)
		c.pin = pin

		c.exportHeaders(v)
		v = v.WithoutHistory() // otherwise, the changes that the store drops in the meantime would stay in memory
		if c.opt.isOn(optTokens) {
			exportTokens(v, &c.req.Token.Rights, &end, func(line []byte) { p.buf = p.spill(append(p.buf, line...)) })
		}
		protected := protectsKeys(v.State(), c.req.Access.AlwaysAuthenticates())
		err = exportEntries(v, c.opt.span, c.opt.isOn(optKeys), &end, func(e *api.Entry) error {
			e.Protected = protected
			p.entry(e)
			p.buf = append(p.buf, '\n')
			if len(p.buf) == 1 && p.err == nil { // a piece was sent
				p.err = flush.Flush()
			}
			return cmp.Or(p.err, context.Cause(pinned))
		})
		if err != nil {
			return err
		}
		return p.err
	})
	return c.endExport(p, end, err)
}

// endExport completes an export with its last line. After an error, it aborts the response if that has begun.
func (c *Call) endExport(p *pieces, end api.Trailer, err error) error {
	switch {
	case err == nil:
		p.buf = appendLine(p.buf, end)
		p.done()
		return nil
	case !p.begun:
		p.release()
		return err
	case p.err != nil:
		c.counted = statusClientClosed
	case errors.Is(err, errs.BackupAborted):
		problem := errs.Find(err)
		c.counted = problem.Status
		p.buf = appendLine(p.buf, problem)
		p.done()
		_ = http.NewResponseController(c.w).Flush() // an error means that the client has left
	default:
		c.counted = http.StatusInternalServerError
		c.api.log.Error("export aborted", zap.Int64("revision", end.Revision), zap.Error(err))
	}
	// panic: this makes net/http abort the response, so that clients do not mistake its end for the end of the data.
	panic(http.ErrAbortHandler)
}

// exportEntries calls add with each entry of the span in the format of an export, until add fails. It records
// their number and revision in end.
func exportEntries(v *kv.View, span kv.Span, keysOnly bool, end *api.Trailer, add func(*api.Entry) error) (err error) {
	end.Revision = v.Revision()
	var shown api.Entry // reused, because it is on the heap
	v.Ascend(span, func(e kv.Entry) bool {
		l, ok := v.Lease(e.Lease)
		if !ok {
			e.Lease = 0 // the lease has ended; an import would not find it, or find another one with this ID
		} else if e.Expires == 0 { // the lease is from --initial-data, and its TTL has not started yet
			e.Expires = time.Now().Add(l.TTL).UnixMilli()
		}
		shown = kvjson.ListEntry(&e, keysOnly)
		shown.TTL = l.TTL
		end.Items++
		err = add(&shown)
		return err == nil
	})
	return err
}

// exportTokens calls write with a line for each token whose rights are included in r, and counts them in end.
func exportTokens(v *kv.View, r *kv.Rights, end *api.Trailer, write func(line []byte)) {
	v.State().SaveTokens(r, time.Now().UnixMilli(), func(name string, data []byte) {
		write(appendLine(nil, map[string]any{"token": name, "value_b64": data}))
		end.Tokens++
	})
}

func appendLine(dst []byte, v any) []byte {
	line, _ := json.Marshal(v) // cannot fail, because it contains only strings and numbers
	return append(append(dst, line...), '\n')
}

// WriteExport writes an export of all keys and tokens to w. authRequired means that clients need credentials even if
// the state does not require tokens.
func WriteExport(ctx context.Context, w io.Writer, v *kv.View, authRequired bool) (err error) {
	var buf []byte
	write := func(b []byte) []byte {
		if err == nil {
			_, err = w.Write(b)
		}
		return b[:0]
	}

	end := api.Trailer{End: true}
	exportTokens(v, &kv.AllRights, &end, func(line []byte) { write(line) })
	protected := protectsKeys(v.State(), authRequired)
	// The return value can be ignored: err already holds it, as well as any error from writing the tokens.
	_ = exportEntries(v, kv.Span{}, false, &end, func(e *api.Entry) error {
		e.Protected = protected
		buf = write(append(e.StreamJSON(buf, write), '\n'))
		if err == nil {
			err = context.Cause(ctx)
		}
		return err
	})
	write(appendLine(buf, end))
	return err
}
