package frontend

import (
	"context"
	"errors"
	"net/url"
	"strconv"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/access"
)

// ProposeOrRead returns a Proposer that proposes commands to s, except for transactions that change nothing. For those,
// a linearizable read is sufficient, and cheaper than an entry in the log.
func ProposeOrRead(s Store) Proposer {
	return func(ctx context.Context, command *kv.Command) (kv.Result, error) {
		if !command.ReadOnly() {
			return s.Propose(ctx, command)
		}
		var res kv.Result
		err := s.Read(ctx, ReadOptions{}, false, func(v *kv.View) error {
			res = v.Txn(command)
			return nil
		})
		return res, err
	}
}

// TxnMemory estimates the memory in bytes that a transaction will need, based on this member's current data. It returns
// errs.TooLarge if the transaction would copy too many values.
func (r *Request) TxnMemory(s Store, cost kv.TxnCost) (n int64, err error) {
	if err := r.CheckRead(cost.Kept...); err != nil { // otherwise, the error would reveal the sizes of their values
		return 0, err
	}
	ctx, cancel := r.WithDeadline()
	defer cancel()
	err = s.Read(ctx, ReadOptions{Stale: true}, false, func(v *kv.View) error {
		if cost.KeptBytes(v) > kv.MaxKeptBytes {
			return errs.TooLarge
		}
		n = cost.Memory(v)
		return nil
	})
	return n, err
}

// rejection returns the error for a command that the state machine rejected.
func rejection(res *kv.Result) error {
	switch res.Refused {
	case kv.NotRefused:
		return nil
	case kv.RefusedCondition:
		return errs.Precondition
	case kv.RefusedNoLease:
		return errs.LeaseNotFound
	case kv.RefusedTooLarge:
		return errs.ReadsTooMuch
	case kv.RefusedMismatch:
		return errs.IdempotencyMismatch
	case kv.RefusedExpired:
		return errs.IdempotencyExpired
	case kv.RefusedTooManyResults:
		return errs.TooManyIdempotencyKeys
	case kv.RefusedForbidden:
		return errs.Forbidden
	case kv.RefusedLastToken:
		return &access.Error{Err: errs.BadRequest,
			Detail: "at least one token must have all rights and no TTL; otherwise nobody could create tokens",
			Hint:   `create that token first, with "grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true`}
	case kv.RefusedExists:
		return errs.TokenExists
	case kv.RefusedTooManyTokens:
		return errs.TooManyTokens
	}
	return errors.New("the state machine rejected the command with an unknown result: " + strconv.Itoa(int(res.Refused)))
}

// CheckPeerURL rejects URLs that no member could connect to. The member table has its own rules; this check explains
// the mistake before anything is proposed.
func CheckPeerURL(s string) error {
	u, err := url.Parse(s)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.Port() == "" ||
		u.User != nil || u.RawQuery != "" || u.Fragment != "" || u.Path != "" && u.Path != "/" {
		return &access.Error{Err: errs.BadRequest, Detail: "the peer URL must have the form http://HOST:PORT, not " + errs.Quote(s),
			Hint: "use the address where the other members can reach the new one, such as http://10.0.0.4:12379"}
	}
	return nil
}

// ChangeCluster is Wait for a change of the members or of the leader, which it writes to the audit log.
func (r *Request) ChangeCluster(change func(context.Context) error) error {
	res := kv.Result{Changed: true}
	err := r.Wait(func(ctx context.Context) error { return change(context.WithValue(ctx, resultKey{}, &res)) })
	r.Audit(nil, &res, err)
	return err
}

type resultKey struct{}

// ReportChange tells ChangeCluster, if ctx is from there, whether a change was made. Without a report, a request that
// succeeds counts as a change.
func ReportChange(ctx context.Context, made bool) {
	if res, ok := ctx.Value(resultKey{}).(*kv.Result); ok {
		res.Changed = made
	}
}
