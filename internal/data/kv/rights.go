package kv

import (
	"slices"
	"strconv"
	"strings"

	"pontoon/internal/data/record"
)

// Rights are what a client may do. The zero Rights permit nothing.
type Rights struct {
	Grants  []Grant
	Cluster bool // change members and transfer leadership
	Tokens  bool // create, update and delete tokens that have no more rights than these

	roles []*roleGrants // set by State.Token; see AllGrants
}

// Grant permits reading the keys that start with Prefix and, if Write is set, also changing them.
type Grant struct {
	Prefix string
	Write  bool

	// Only the grants of roles have these fields.
	End       string // if set, the grant covers the keys from Prefix to End, exclusive; see also NoEnd
	WriteOnly bool   // with Write: reading is not permitted
}

// NoEnd is the Grant.End of a range without an upper limit.
const NoEnd = "\x00"

// Span returns the keys of the grant.
func (g *Grant) Span() record.Span {
	switch g.End {
	case "":
		return record.Prefix(g.Prefix)
	case NoEnd:
		return record.Span{Start: g.Prefix}
	}
	return record.Span{Start: g.Prefix, End: g.End}
}

// Access is what a client does with keys.
type Access uint8

const (
	Reading Access = iota
	Writing
)

// permits reports whether the grant permits reading, or writing, its keys.
func (g *Grant) permits(access Access) bool {
	if access == Writing {
		return g.Write
	}
	return !g.WriteOnly
}

// AllRights are the rights of clients that need no token.
var AllRights = Rights{Grants: []Grant{{Write: true}}, Cluster: true, Tokens: true}

// Allows reports whether the grants together permit reading, or writing, all keys in the span.
func (r *Rights) Allows(span record.Span, access Access) bool {
	for from := span.Start; ; {
		end, ok := r.grantEnd(from, access)
		if !ok {
			return false
		}
		coversRest := end == "" || (span.End != "" && span.End <= end)
		if coversRest {
			return true
		}
		from = end
	}
}

// AllowsReading reports whether the grants permit reading all keys in the spans.
func (r *Rights) AllowsReading(spans []record.Span) bool {
	return !slices.ContainsFunc(spans, func(s record.Span) bool { return !r.Allows(s, Reading) })
}

// CanWrite reports whether the grants permit writing any keys at all.
func (r *Rights) CanWrite() bool {
	return slices.ContainsFunc(r.Grants, func(g Grant) bool { return g.Write }) ||
		slices.ContainsFunc(r.roles, func(role *roleGrants) bool { return role.hasWrite })
}

// Readable returns the keys that the grants permit reading, as ascending and disjoint spans.
func (r *Rights) Readable() []record.Span { return r.spans(Reading) }

// spans returns the keys that the grants permit reading, or writing, as ascending and disjoint spans.
func (r *Rights) spans(access Access) (spans []record.Span) {
	for _, g := range r.AllGrants() {
		if g.permits(access) {
			spans = append(spans, g.Span())
		}
	}
	return record.MergeSpans(spans)
}

// grantEnd returns the Span.End of a grant that permits reading, or writing, the key, and whether there is one.
func (r *Rights) grantEnd(key string, access Access) (end string, ok bool) {
	for i := range r.Grants {
		g := &r.Grants[i]
		if !g.permits(access) {
			continue
		}
		if g.End == "" && !strings.HasPrefix(key, g.Prefix) {
			continue // without computing the span, which allocates
		}
		if span := g.Span(); span.Contains(key) {
			return span.End, true
		}
	}
	for _, role := range r.roles {
		if end, ok := role.grantEnd(key, access); ok {
			return end, true
		}
	}
	return "", false
}

// Includes reports whether r permits everything that other permits.
func (r *Rights) Includes(other *Rights) bool {
	if other.Cluster && !r.Cluster {
		return false
	}
	if other.Tokens && !r.Tokens {
		return false
	}
	for _, g := range other.AllGrants() {
		if g.Write && !r.Allows(g.Span(), Writing) {
			return false
		}
		if !g.WriteOnly && !r.Allows(g.Span(), Reading) {
			return false
		}
	}
	return true
}

// Allowed reports whether the sender of the command, Command.By, has the required rights. This is
// the only place that checks the rights for changes. It is called before a command is proposed, to
// refuse it early, and again when it is applied, because the token may have been deleted, or its
// secret or rights replaced, in the meantime.
func (s *State) Allowed(c *Command) bool {
	switch c.By {
	case "":
		return true
	case Anonymous:
		return !s.tokens.required
	}
	sender, ok := s.sender(c)
	return ok && c.operation().allowed(s, sender, c)
}

// MayPropose reports whether the sender of the command may change any keys or tokens. Other clients must not add
// entries to the log, because even a command that has no effect uses disk space.
func (s *State) MayPropose(c *Command) bool {
	if c.By == "" || c.By == Anonymous {
		return s.Allowed(c)
	}
	sender, ok := s.sender(c)
	return ok && (sender.Rights.CanWrite() || sender.Rights.Tokens)
}

func (s *State) mayWriteKey(sender Token, c *Command) bool {
	key := record.SingleKey(c.Key)
	if !sender.Rights.Allows(key, Writing) {
		return false
	}
	revealsEntry := c.If.Kind != CheckNothing // the result of a precondition contains the current entry
	if revealsEntry && !sender.Rights.Allows(key, Reading) {
		return false
	}
	return s.mayUseLease(&sender.Rights, c.By, c.Lease)
}

func (s *State) mayWriteSpan(sender Token, c *Command) bool {
	return sender.Rights.Allows(c.Span, Writing)
}

func (s *State) mayWriteAllKeys(sender Token, _ *Command) bool {
	return sender.Rights.Allows(record.Span{}, Writing)
}

func (s *State) mayRunTxn(sender Token, c *Command) bool {
	return s.allowedTxn(&sender.Rights, c.By, c.Txn)
}

// mayGrant reports whether the sender may write at least one key, because a lease is useless otherwise.
func (s *State) mayGrant(sender Token, _ *Command) bool {
	return sender.Rights.CanWrite()
}

// mayControlLease reports whether the sender may renew or revoke a lease. Both operations determine how long the
// lease's keys exist, so both require write access to those keys.
func (s *State) mayControlLease(sender Token, c *Command) bool {
	return s.mayUseLease(&sender.Rights, c.By, c.Lease) && s.mayEndLease(&sender.Rights, c.Lease)
}

// mayRenew is like mayControlLease. In addition, as in etcd, a user may renew any lease whose keys it may write, but
// without changing the TTL.
func (s *State) mayRenew(sender Token, c *Command) bool {
	if c.Revised && sender.User && c.TTL == 0 {
		return s.mayEndLease(&sender.Rights, c.Lease)
	}
	return s.mayControlLease(sender, c)
}

func (s *State) mayCreateToken(sender Token, c *Command) bool {
	return mayGiveRights(&sender, c.Token.Name, &c.Token.Rights)
}

// mayGiveRights reports whether the sender may give the rights to the new or existing token with this name.
func mayGiveRights(sender *Token, name string, r *Rights) bool {
	if sender.IsAdmin() {
		return true
	}
	if sender.TTL != 0 { // the other token could outlive the sender
		return false
	}
	if sender.hasLimits() { // a new token has a quota of its own, and other prefixes have a different usage
		return false
	}
	if name == AnonymousName { // everyone would get the rights
		return false
	}
	return sender.Rights.Tokens && sender.Rights.Includes(r)
}

// mayUpdateToken has the restrictions of mayCreateToken, because a new secret for another token is equivalent to a new
// token. However, a token with limits may replace its own secret.
func (s *State) mayUpdateToken(sender Token, c *Command) bool {
	if sender.TTL != 0 {
		return false
	}
	if r := c.Update.Rights; r != nil && !mayGiveRights(&sender, c.Key, r) {
		return false
	}
	keepsOwnQuota := c.Key == sender.Name && c.Update.applyTo(sender).Limits == sender.Limits
	if sender.hasLimits() && !keepsOwnQuota {
		return false
	}
	return s.mayManage(&sender, c.Key)
}

func (s *State) mayDeleteToken(sender Token, c *Command) bool { return s.mayManage(&sender, c.Key) }

// mayManage reports whether t may change or delete the named token. Only an admin may manage a user, because the user
// gains every right that one of its roles is granted later.
func (s *State) mayManage(t *Token, name string) bool {
	old, _ := s.Token(name)
	if old.User && !t.IsAdmin() {
		return false
	}
	return t.Rights.Tokens && t.Rights.Includes(&old.Rights)
}

// principalOf returns the Token.Principal for a token that the log entry with this index creates. A principal has no
// spaces (see idempotencyTable.key), and a name has no NUL.
func principalOf(name string, index uint64) string {
	return strings.ReplaceAll(name, " ", "\x00") + "@" + strconv.FormatUint(index, 10)
}

// nameOf is the inverse of principalOf. It returns an empty string if principal does not belong to a token.
func nameOf(principal string) string {
	at := strings.LastIndexByte(principal, '@')
	if at < 0 {
		return ""
	}
	return strings.ReplaceAll(principal[:at], "\x00", " ")
}

// sender returns the token that sent the command, unless the token was deleted or no longer accepts the secret that was
// used.
func (s *State) sender(c *Command) (Token, bool) {
	t, ok := s.Token(nameOf(c.By))
	return t, ok && t.Principal == c.By && c.Credentials.matches(&t)
}

// allowedTxn checks both branches, not only the one that will be executed: otherwise the result
// would reveal values that the comparisons have read.
func (s *State) allowedTxn(r *Rights, by string, t *Txn) bool {
	for i := range t.If {
		if !r.Allows(t.If[i].span(), Reading) {
			return false
		}
	}
	for _, branch := range [...][]TxnOp{t.Then, t.Else} {
		for i := range branch {
			if !s.allowedTxnOp(r, by, &branch[i]) {
				return false
			}
		}
	}
	return true
}

func (s *State) allowedTxnOp(r *Rights, by string, o *TxnOp) bool {
	switch o.Op {
	case OpPut:
		return r.Allows(record.SingleKey(o.Key), Writing) && s.mayUseLease(r, by, o.Lease)
	case OpDeleteRange:
		return r.Allows(o.Span, Writing)
	case OpTxn:
		return s.allowedTxn(r, by, o.Txn)
	default: // OpGet, because the command is valid
		return r.Allows(o.Span, Reading)
	}
}

// UsesLease reports whether the command renews or revokes a lease, or attaches a key to one.
func (c *Command) UsesLease() bool {
	switch c.Op {
	case OpKeepAlive, OpRevoke:
		return true
	case OpTxn:
		return c.Txn.has(func(o TxnOp) bool { return o.Lease != 0 })
	}
	return c.Op == OpPut && c.Lease != 0
}

// mayUseLease reports whether the client may attach keys to a lease, renew it or revoke it. Because a lease
// determines how long its keys exist, it is reserved for the token that created it, and for clients
// that may write all keys. A lease from before tokens were required has no such owner, so it is
// available to any client that may write its keys. Zero means no lease.
func (s *State) mayUseLease(r *Rights, by string, lease int64) bool {
	l, ok := s.leases.byID.Get(lease)
	if !ok || l.by == by || r.Allows(record.Span{}, Writing) {
		return true
	}
	return l.by == Anonymous && s.mayEndLease(r, lease)
}

// mayEndLease reports whether the client may delete all keys of a lease. A client that may write
// all keys can have attached keys that the creator of the lease may not delete. The check looks at
// one key per grant at most, regardless of how many there are.
func (s *State) mayEndLease(r *Rights, lease int64) bool {
	for from := ""; ; {
		keys := s.leases.keysOf(lease, from, 1)
		if len(keys) == 0 {
			return true
		}
		end, ok := r.grantEnd(keys[0], Writing)
		if !ok {
			return false
		}
		if end == "" {
			return true
		}
		from = end
	}
}
