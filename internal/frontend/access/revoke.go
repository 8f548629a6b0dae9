package access

import (
	"context"
	"sync"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// Credentials can be revoked while a request is in progress: its token is deleted or expires, the secret of the token
// or of the cluster is replaced, or its certificate expires. StillAllowed detects all of these by identifying the
// client again. Writes are also checked by the state machine (see Sign), because this member may not know of the
// revocation yet.

// recheckInterval is how often a request in progress checks its credentials.
const recheckInterval = 400 * time.Millisecond

// errNewPrincipal ends a request whose credentials are valid, but whose rights were checked for another principal. This
// happens when a member catches up, and learns that tokens are required or that the client's token was recreated.
var errNewPrincipal error = &errs.Error{
	Err:    errs.Outdated,
	Detail: "this member's tokens changed while the request was in progress",
	Hint:   "retry with the same credentials",
}

// usedRights are the rights that a request has needed so far.
type usedRights struct {
	right Right
	mu    sync.Mutex
	reads []record.Span
}

// add records spans that the request reads, and returns all of them. u may be nil.
func (u *usedRights) add(spans []record.Span) (all []record.Span) {
	if u == nil {
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.reads = append(u.reads, spans...)
	return u.reads
}

// StillAllowed returns errs.Unauthenticated if the client's credentials are no longer valid, and errs.Forbidden if it
// has lost a right that Authorize or CheckRead has checked. Call it after reading the state and before sending it: the
// state may be newer than the revocation, or this member may not have known that tokens are required. If the
// credentials are valid but the client must be authorized again, it returns errs.Outdated, which clients retry.
func (c *Caller) StillAllowed() error {
	if c.Token == nil {
		return nil
	}
	now, err := c.lookupToken()
	switch {
	case err != nil || now == everyone:
		return err
	case now.Principal != c.Token.Principal:
		if c.Token == everyone || now.Name == c.Token.Name {
			return errNewPrincipal
		}
		return ErrUnknownToken // the certificate is no longer valid, so the client has become anonymous
	case c.used == nil:
		return nil
	case !now.Rights.AllowsReading(c.used.add(nil)):
		return &errs.Error{Err: errs.Forbidden, Detail: "the token " + now.Name + " has lost the right " + readKeys}
	}
	return c.checkRight(&now.Rights, c.used.right)
}

// Sign records in a command who sends it, and with which credentials. The caller must check StillAllowed afterward, not
// before, so that a kv.OpCredentialsChanged that is applied between the two steps still affects the command.
func (c *Caller) Sign(command *kv.Command) {
	command.By = c.Token.Principal
	command.Credentials = kv.CheckedCredentials{}
	if c.Access.Root != nil || c.Access.Trusts != nil {
		command.Credentials.Version = c.Access.Tokens.CredentialsVersion()
	}
	if !c.HasAllRights() && len(c.Authorization) > 0 {
		_, hash := parseToken(c.bearerToken())
		command.Credentials.Secret = kv.SecretID(hash)
	}
}

// UntilRevoked returns a context that is canceled within half a second after the client's credentials are revoked. Its
// cause is then the error of StillAllowed. If the request continues anyway, because it is waiting for its client,
// interrupt is called regularly from then on. interrupt may be nil, and is not called after stop has returned.
func (c *Caller) UntilRevoked(parent context.Context, interrupt func()) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(parent)
	var check struct {
		sync.Mutex
		timer            *time.Timer
		revoked, stopped bool
	}
	check.Lock()
	defer check.Unlock()

	check.timer = time.AfterFunc(recheckInterval, func() {
		err := c.StillAllowed() // without the lock, because it may wait for the state machine
		check.Lock()
		defer check.Unlock()
		switch {
		case check.stopped:
			return
		case check.revoked && interrupt != nil:
			interrupt()
		case err != nil:
			check.revoked = true
			cancel(err)
		}
		check.timer.Reset(recheckInterval)
	})

	return ctx, func() {
		check.Lock()
		defer check.Unlock()
		check.stopped = true
		check.timer.Stop()
		cancel(nil)
	}
}
