package httpapi

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend"
)

// applyCall is a request for /v1/apply, which makes the keys under a prefix match the export in its body. It plans at
// the current revision, and proposes the changes with a kv.Assumption. If another client has interfered, it plans
// again.
type applyCall struct {
	undo.Match
	req      *frontend.Request
	store    frontend.Store
	source   backupBody
	exec     *executor
	out      *response
	keysOnly bool // the response has no values
}

const (
	maxApplyAttempts = 20
	// strictApplyAttempts fail after any change under the prefix, so that the response is exact, and a deploy that
	// another one has just completed writes nothing. Later attempts tolerate the changes that cannot affect the
	// outcome.
	strictApplyAttempts = 2
	applyPause          = 10 * time.Millisecond // the longest pause grows by this much with each attempt
)

// serveApply serves POST /v1/apply.
func serveApply(c *Call) error {
	if !strings.HasSuffix(c.opt.text(optPrefix), "/") {
		return badRequest("query option prefix is required, and must end in a slash; otherwise, prod would include production")
	}
	if err := c.req.CheckRead(c.opt.span); err != nil {
		return err
	}
	if !c.opt.isOn(optDryRun) {
		if err := c.req.CheckCanWrite(); err != nil {
			return err
		}
	}

	a := &applyCall{req: &c.req, store: c.api.backend, source: newBackupBody(c), exec: &c.exec, out: &c.out}
	a.keysOnly = !c.opt.isOn(optDryRun) || c.opt.isOn(optKeys)
	a.Match = undo.Match{
		Prefix:        c.opt.text(optPrefix),
		Delete:        c.opt.isOn(optDelete),
		SkipFolders:   c.opt.isOn(optSkipFolders),
		IfRevision:    c.opt.number(optIfRevision),
		ShowHidden:    c.req.SeesHidden(),
		DryRun:        c.opt.isOn(optDryRun),
		InstanceIDs:   c.api.backend.InstanceIDs(),
		MaxKeyBytes:   c.api.limits.MaxKeyBytes,
		MaxValueBytes: c.api.limits.MaxValueBytes,
		MaxBytes:      c.api.limits.MaxTxnBytes,
		Stop:          c.exec.checkProgress,
		Reserve:       c.body.reserve,
	}
	if c.opt.has(optGuard) {
		a.Guard, _ = undo.ParseGuard(c.opt.text(optGuard)) // options.parse has checked it
	}
	err := c.slots.inImportSlot(func() error {
		if err := a.readSource(); err != nil {
			c.body.abandon()
			return err
		}
		revision, changes, err := a.run()
		if err != nil {
			return err
		}
		a.respond(revision, changes)
		return nil
	})
	if errors.Is(err, errs.ExceedsMemory) { // the usual hint is to send less, which would delete more
		return &errs.Error{Err: err, Hint: undo.FewerKeysHint}
	}
	return err
}

// current returns a clone of the current state. A plan must notice hidden changes too; undo.Match does not name them.
func (a *applyCall) current() (*kv.View, error) {
	a.exec.renewDeadline()
	return a.req.Clone(a.store, frontend.ReadOptions{ShowHidden: true})
}

func (a *applyCall) readSource() error {
	store, err := a.current()
	if err != nil {
		return err
	}
	store = store.WithoutHistory()
	err = a.source.each(backupfile.StoredLimits, func(l *backupfile.Line) error {
		switch {
		case l.Delete: // a saved plan has only some keys, so all others would be deleted
			return badRequest("the source deletes " + errs.Quote(l.Key) + ", so it is not an export")
		case !strings.HasPrefix(l.Key, a.Prefix), l.Leased():
			return nil
		}
		return a.Add(l.Key, l.Value, store)
	})
	if err != nil {
		return err
	}
	return a.End()
}

// run returns the changes, and the revision at which the keys matched the source or, in a dry run, were compared.
func (a *applyCall) run() (revision int64, changes []undo.Change, err error) {
	for attempt := 1; attempt <= maxApplyAttempts; attempt++ {
		base, err := a.current()
		if err != nil {
			return 0, nil, err
		}
		d, err := a.Plan(base)
		if err != nil {
			return 0, nil, err
		}
		if len(d.Changes) == 0 || a.DryRun {
			return base.Revision(), d.Changes, a.req.StillAllowed()
		}

		d.Assumption.Strict = d.Assumption.Strict || attempt <= strictApplyAttempts
		a.exec.renewDeadline()
		res, err := a.exec.execute(d.Command())
		switch {
		case res.Refused == kv.RefusedCondition:
		case err != nil:
			return 0, nil, err
		case !res.Txn.Succeeded: // a reviewed key has changed, which the next plan reports
		case res.Txn.Put+res.Txn.Deleted == 0: // others have deleted the keys, so the revision is not from this request
			return res.Revision, nil, nil
		default:
			return res.Revision, d.Changes, nil
		}
		if wait.Sleep(a.req.Context, rand.N(time.Duration(attempt)*applyPause)) != nil {
			break
		}
	}
	return 0, nil, &errs.Error{
		Err:    errs.Precondition,
		Detail: "other clients keep changing keys under " + errs.Quote(a.Prefix) + "; nothing was applied",
		Hint:   "find them with pontoon history, and give their keys a TTL or another prefix",
	}
}

// respond sends an api.Applied.
func (a *applyCall) respond(revision int64, changes []undo.Change) {
	written := revision
	if a.DryRun {
		written++ // if the changes were applied now
	}

	a.out.setRevision(revision)
	p := a.out.startPieces(headerJSON)
	p.buf = fmt.Appendf(p.buf, `{"revision":%d,`, revision)
	if a.DryRun {
		p.buf = fmt.Appendf(p.buf, `"guard":"%s",`, a.NewGuard(revision, changes))
	}
	p.buf = append(p.buf, `"changes":[`...)
	p.elements(len(changes), func(i int) {
		change := &changes[i]
		separator := "{"
		if change.Before.Exists() {
			p.buf = append(p.buf, `{"before":`...)
			p.entry(new(kvjson.ListEntry(&change.Before, a.keysOnly)))
			separator = ","
		}
		if change.After.Exists {
			after := api.Entry{Key: change.After.Key, ModRevision: written}
			if !a.keysOnly {
				after.Value = append([]byte{}, change.After.Value...) // nil would omit the field
			}
			p.buf = append(p.buf, separator+`"after":`...)
			p.entry(&after)
		}
		p.buf = append(p.buf, '}')
	})
	p.buf = append(p.buf, "]}\n"...)
	p.done()
}
