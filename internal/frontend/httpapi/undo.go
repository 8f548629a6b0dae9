package httpapi

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend/undosource"
)

// undoCall is a request for /v1/undo. GET returns the plan, and POST applies it. Packages undosource and undo have the
// rules.
type undoCall struct {
	undosource.Finder
	body   *requestBody
	backup backupBody
	exec   *executor
	out    *response

	series   uint64 // see kv.Command.Series
	reserved int    // bytes of memory for the current transaction
	done     api.Imported
}

// maxExactInJSON is the largest integer that JavaScript and jq read exactly.
const maxExactInJSON = 1<<53 - 1

// serveUndo serves GET and POST /v1/undo.
func serveUndo(c *Call) error {
	u, err := newUndo(c)
	if err != nil {
		return err
	}
	if !c.mutates() && c.opt.accept().wantsNDJSON() {
		return c.slots.longRead(u.export)
	}
	if err := c.slots.longRead(u.run); err != nil {
		return u.stopped(err)
	}

	if u.Apply != nil {
		u.done.Skipped = int64(u.Plan.Leased.Count)
		u.done.Kept = int64(u.Plan.Keep.Count)
		c.out.setRevision(u.done.Revision)
		return c.out.writeJSON(http.StatusOK, u.done)
	}
	if err := c.req.StillAllowed(); err != nil {
		return err
	}
	if u.Plan.NotAtomic {
		u.Plan.Series = 1 + rand.Int64N(maxExactInJSON)
	}
	c.out.setRevision(u.Plan.Base)
	return c.out.writeJSON(http.StatusOK, u.Plan)
}

// newUndo checks the options and the client's right to read the keys. The state machine checks the right to write them.
func newUndo(c *Call) (*undoCall, error) {
	selected, err := c.opt.selection()
	if err != nil {
		return nil, err
	}
	keys := selected.keys
	var change undo.Range
	if c.opt.has(optChange) {
		change, _ = parseChange(c.opt.text(optChange)) // options.parse has checked it
	}
	if err := checkUndoOptions(&c.opt, keys, change); err != nil {
		return nil, err
	}
	// A change has only the keys that the client may read, and the keys in a body are checked one by one.
	readsOnlyBody := c.opt.isOn(optRestore) && !c.opt.isOn(optDelete)
	if !c.opt.has(optChange) && !readsOnlyBody {
		if err := c.req.CheckRead(keys.Spans()...); err != nil {
			return nil, err
		}
	}

	u := &undoCall{body: &c.body, backup: newBackupBody(c), exec: &c.exec, out: &c.out}
	u.series = cmp.Or(uint64(c.opt.number(optSeries)), rand.Uint64())
	u.Finder = undosource.Finder{
		Request:        &c.req,
		Store:          c.api.backend,
		Backups:        c.api.backend.Backups(),
		Log:            c.api.log,
		StopCollecting: c.exec.checkProgressAndHeap(),
		Changes: func(h history.History) (*undo.Log, error) {
			return selected.log(&c.req, h, c.exec.checkProgressAndHeap())
		},
	}
	u.Query = undosource.Query{
		Keys:         keys,
		Revision:     c.opt.read.Revision,
		At:           c.opt.at,
		Change:       change,
		BaseRevision: c.opt.number(optBase),
		HasTimeout:   c.opt.has(optTimeout),
	}
	if named := c.opt.texts(optWatchKey); len(keys) == 1 && len(named) == 1 {
		u.OnlyKey = named[0]
	}
	if c.opt.isOn(optRestore) {
		u.Body = u.fromBody()
	}
	u.Overwrite = c.opt.isOn(optOverwrite)
	u.Delete = c.opt.isOn(optDelete)
	u.Leases = c.opt.isOn(optLeased)
	u.IfUnchanged = c.opt.isOn(optIfUnchanged)
	u.Start = c.opt.text(optStart)
	u.MaxBytes = c.api.limits.MaxTxnBytes
	u.MaxMemory = c.api.limits.Memory.Requests.Limit / 4 // so that other requests keep working
	u.Stop = c.exec.checkProgress
	if c.mutates() && !c.opt.isOn(optDryRun) {
		u.Reserve = u.reserve
		u.Apply = u.apply
		u.CountsOnly = true
	}
	return u, nil
}

func checkUndoOptions(o *options, keys undo.Selection, change undo.Range) error {
	switch {
	case len(keys) == 0 && !o.has(optChange):
		return badRequest("select a change, or keys, prefixes or patterns; match=* selects all keys")
	case len(keys) == 0 && change.First < change.Last:
		return badRequest("a range of revisions includes the changes of all clients, so select keys, prefixes or patterns")
	case o.has(optBase) && o.number(optBase) < max(o.read.Revision, change.Last):
		return badRequest("query option base must not be lower than revision or change")
	case o.isOn(optIfUnchanged) && !o.has(optBase):
		return badRequest("query option if_unchanged requires base")
	case o.has(optEvents) && !o.has(optChange):
		return badRequest("query option events requires change")
	case o.isOn(optLeased) && (!o.has(optChange) || o.accept().wantsNDJSON()): // a saved plan would make the keys permanent
		return badRequest("query option leased requires change, and cannot be used to save a plan")
	case o.isOn(optRestore) && o.has(optIdempotency):
		return badRequest("header Idempotency-Key cannot be combined with restore; a restore can simply be repeated")
	}
	return o.checkTime()
}

func (u *undoCall) run() error {
	source, err := u.Prepare()
	if err != nil {
		return err
	}
	if err := u.Run(source); err != nil {
		return err
	}
	if u.Plan.Backup != nil && u.Apply == nil {
		u.WarnOfLaterValues()
	}
	return nil
}

func (u *undoCall) reserve(bytes int) error {
	if err := u.body.reserve(bytes); err != nil {
		return err
	}
	u.reserved += bytes
	return nil
}

var errChangedSincePlan = errors.New("a key has changed since the plan was made")

// apply executes one transaction.
func (u *undoCall) apply(txn *kv.Txn) error {
	u.body.suspendDeadline()
	command := kv.Command{Op: kv.OpTxn, Txn: txn, Series: u.series}
	if !u.Plan.NotAtomic { // an idempotency key has one result; the conditions still prevent applying twice
		command.IdempotencyKey = u.exec.idempotencyKey(nil)
	}

	res, err := u.execute(command)
	if err != nil {
		return err
	}
	if !res.Txn.Succeeded {
		return errChangedSincePlan
	}
	if changed := res.Txn.Put + res.Txn.Deleted; changed > 0 && u.done.FirstRevision == 0 {
		u.done.FirstRevision = res.Revision
		if txn.SeparateRevisions {
			u.done.FirstRevision -= changed - 1
		}
	}
	u.done.Put += res.Txn.Put
	u.done.Deleted += res.Txn.Deleted
	u.done.Revision = res.Revision

	err = u.body.resize(-u.reserved)
	u.reserved = 0
	return err
}

const (
	maxHeapWait   = time.Minute // for each transaction; covers several of the garbage collections in package quota
	heapWaitPause = 250 * time.Millisecond
)

// execute executes a command, and waits while heap memory is low: the earlier transactions of an undo can cause that,
// until their log entries and snapshots are released. As in an import, each attempt has its own deadline, unless the
// request sets a timeout.
func (u *undoCall) execute(command kv.Command) (kv.Result, error) {
	start := time.Now()
	for {
		u.exec.renewDeadline()
		res, err := u.exec.execute(command)
		mayPass := errors.Is(err, errs.HeapLow) || errors.Is(err, errs.MemberFull)
		if !mayPass || time.Since(start) >= maxHeapWait {
			return res, err
		}
		if wait.Sleep(u.Request.Context, heapWaitPause) != nil || u.exec.checkProgress() != nil {
			return res, err
		}
	}
}

// stopped returns the error for an undo that has failed, with what it has applied.
func (u *undoCall) stopped(err error) error {
	applied := u.done.Put + u.done.Deleted
	progress := "nothing was applied"
	if applied > 0 {
		progress = fmt.Sprintf("only the first %d keys were applied", applied)
	}

	problem := errs.Find(err) // without the text of an internal error, which is only for the log
	failure := &errs.Error{Err: err}
	switch {
	case errors.Is(err, errChangedSincePlan):
		problem.Detail = err.Error()
		failure.Err = errs.Precondition
		failure.Hint = "make a new plan; if clients keep changing these keys, stop them or select fewer keys"
	case applied == 0:
		return err
	default:
		failure = errs.WithHints(err, func(a errs.Audience) string {
			return errs.FindFor(err, a).Hint + "; then bring back the rest with a new plan"
		})
	}

	failure.Detail = problem.Detail + "; " + progress
	if errs.Find(failure.Err).Code == api.CodeInternal {
		u.Log.Error("an undo stopped before it was complete", zap.Error(err))
	}
	response := &httpError{err: failure}
	if applied > 0 {
		response.applied = &u.done
		if errs.Find(failure.Err).Outcome != api.OutcomeUnknown {
			response.outcome = api.OutcomeApplied
		}
	}
	return response
}
