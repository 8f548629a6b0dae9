package httpapi

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
)

// logIfSlow logs a slow request, unless it waits by design.
func (c *Call) logIfSlow(took time.Duration) {
	log := c.api.limits.SlowLog
	if !log.IsSlow(took) {
		return
	}
	waits := c.route.waits || c.route.health || c.out.isExport || c.opt.has(optPreferWait)
	if waits || !slices.Contains(knownMethods, c.r.Method) {
		return
	}

	size, _ := strconv.Atoi(c.out.header().Get("Content-Length")) // zero if the response is streamed
	log.Write(frontend.SlowRequest{
		Call:  c.r.Method + " " + c.route.path,
		Keys:  c.firstKeys(),
		From:  c.req.Addr,
		Token: c.req.Token,
		Took:  took,
		Bytes: size,
	})
}

// firstKeys returns the key or range of a request. For a transaction, it is that of the first comparison or operation.
func (c *Call) firstKeys() record.Span {
	if strings.HasSuffix(c.route.path, "{key}") {
		key, _ := decodeKey(c.req.Target) // empty if the request is invalid
		return record.SingleKey(key)
	}
	if c.exec.command.Op != kv.OpTxn {
		return c.opt.span
	}

	txn := c.exec.command.Txn
	if len(txn.If) > 0 {
		return keyOrSpan(txn.If[0].Key, txn.If[0].Span)
	}
	if ops := slices.Concat(txn.Then, txn.Else); len(ops) > 0 {
		return keyOrSpan(ops[0].Key, ops[0].Span)
	}
	return record.Span{}
}

func keyOrSpan(key string, span record.Span) record.Span {
	if key != "" {
		return record.SingleKey(key)
	}
	return span
}
