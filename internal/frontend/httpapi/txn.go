package httpapi

import (
	"fmt"
	"slices"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/frontend"
)

// txnCall is a request for POST /v1/txn.
type txnCall struct {
	req   *frontend.Request
	body  *requestBody
	exec  *executor
	out   *response
	store frontend.Store
}

func newTxnCall(c *Call) txnCall {
	return txnCall{req: &c.req, body: &c.body, exec: &c.exec, out: &c.out, store: c.api.backend}
}

// serve executes the transaction as a single command.
func (c txnCall) serve() error {
	txn, res, err := c.run()
	if err != nil {
		return err
	}

	c.out.setRevision(res.Revision)
	p := c.out.startPieces(headerJSON)
	p.txnResult(txn, &res)
	p.done()
	return nil
}

// run reads and executes a transaction. The result refers to memory of the state.
func (c txnCall) run() (*kv.Txn, kv.Result, error) {
	body, err := c.body.readText(c.req.Limits.MaxTxnBytes)
	if err != nil {
		return nil, kv.Result{}, err
	}
	txn, err := decodeTxn(body, c.req.Limits)
	if err != nil {
		return nil, kv.Result{}, err
	}
	command := kv.Command{Op: kv.OpTxn, Txn: txn}
	// Storing the results of clients that can only read would add entries to the log. A write always keeps its
	// idempotency key, because this member may not know yet that the client has been granted write access.
	if !command.ReadOnly() || c.req.CanWrite() {
		command.IdempotencyKey = c.exec.idempotencyKey(body)
	}

	var res kv.Result
	if command.ReadOnly() {
		err = c.out.memory.readReserved(func() (err error) {
			res, err = c.read(command)
			return err
		})
		return txn, res, err
	}
	if err := c.reserveResult(txn); err != nil {
		return nil, kv.Result{}, err
	}
	res, err = c.exec.execute(command)
	if err != nil {
		return nil, kv.Result{}, err
	}
	c.out.memory.count(txnBytes(&res))
	return txn, res, nil
}

// read executes a read-only transaction within readReserved.
func (c txnCall) read(command kv.Command) (kv.Result, error) {
	n, err := c.memory(command.Txn)
	if err != nil {
		return kv.Result{}, err
	}
	if err := c.out.memory.cover(n); err != nil {
		return kv.Result{}, err
	}
	res, err := c.exec.execute(command)
	if err != nil {
		return kv.Result{}, err
	}
	if err := c.out.memory.cover(n + txnBytes(&res)); err != nil {
		return kv.Result{}, err
	}
	return res, nil
}

// txnBytes returns the size of the entries that a transaction has returned.
func txnBytes(res *kv.Result) (n int64) {
	for i := range res.Txn.Ops {
		n += entriesBytes(res.Txn.Ops[i].Items)
	}
	return n
}

// memory is like frontend.Request.TxnMemory, but returns 0 if the transaction is too small to need an estimate.
func (c txnCall) memory(txn *kv.Txn) (int64, error) {
	cost := txn.Cost()
	if cost.Low() {
		return 0, nil
	}
	return c.req.TxnMemory(c.store, cost)
}

// reserveResult reserves the memory for the entries that a transaction will return, without their values.
func (c txnCall) reserveResult(txn *kv.Txn) error {
	isGet := func(op kv.TxnOp) bool { return op.Op == kv.OpGet }
	if !slices.ContainsFunc(txn.Then, isGet) && !slices.ContainsFunc(txn.Else, isGet) {
		return nil
	}
	if !c.req.Limits.Memory.Responses.TryReserve(c.req.Principal(), 0) { // see responseMemory.count
		return c.out.memory.limitError()
	}

	n, err := c.memory(txn)
	if err != nil {
		return err
	}
	return c.out.memory.reserve(n)
}

// txnResult writes an api.TxnResult. It does not use encoding/json, which would process the results twice, because gets
// return up to 4 MiB.
func (p *pieces) txnResult(txn *kv.Txn, res *kv.Result) {
	branch := txn.Then
	if !res.Txn.Succeeded {
		branch = txn.Else
	}
	p.buf = fmt.Appendf(p.buf, `{"succeeded":%t,"revision":%d,"results":[`, res.Txn.Succeeded, res.Revision)
	p.elements(len(res.Txn.Ops), func(i int) { p.opResult(&branch[i], &res.Txn.Ops[i]) })
	p.buf = append(p.buf, "]}\n"...)
}

func (p *pieces) opResult(op *kv.TxnOp, res *kv.OpResult) {
	switch op.Op {
	case kv.OpPut:
		const keysOnly = true // the client has the value
		e := kvjson.ListEntry(&res.Entry, keysOnly)
		p.buf = e.AppendJSON(append(p.buf, `{"put":`...))
	case kv.OpDeleteRange:
		p.buf = fmt.Appendf(p.buf, `{"delete":{"deleted":%d}`, res.Deleted)
	case kv.OpGet:
		p.buf = fmt.Appendf(p.buf, `{"get":{"count":%d,"items":[`, res.Count)
		p.entries(len(res.Items), func(i int) api.Entry { return kvjson.ListEntry(&res.Items[i], op.KeysOnly) })
		p.buf = append(p.buf, `]}`...)
	}
	p.buf = append(p.buf, '}')
}
