package kv

import (
	"cmp"
	"crypto/subtle"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/tidwall/btree"
)

// Limits of tokens.
const (
	MaxTokens    = 10_000
	MaxTokenName = 64 // characters: lower-case letters, digits and "-"
	MaxGrants    = 64 // in one token
)

// Token is an access token. The state has a hash of its secret, not the secret.
type Token struct {
	Name   string
	Hash   [32]byte // SHA-256 of the secret
	Rights Rights
	TTL    time.Duration // counts from its creation; zero means that it does not expire
	// Principal identifies this token, but not a later one with the same name. It is the name with the
	// index of the log entry that created the token, and the value for Command.By.
	Principal string

	// Previous is the hash of the previous secret, which remains valid until the state's clock
	// reaches PreviousUntil, in milliseconds. Both are 0 if there is no overlap. The clock may be
	// behind, so an overlap starts at a tick, like a TTL. Until then, PreviousUntil is the negated length.
	Previous      [32]byte
	PreviousUntil int64
	Limits        Limits
	Usage         Usage // of the prefixes that it may write; 0 without Limits

	// User is set for a token that etcd's Auth service has created or changed (see user.go). Only such a token has the
	// fields below, and only its rights can change.
	User   bool
	Roles  []string // sorted; State.Token adds their grants to Rights
	Salt   string   // if it is not empty, the secret is derived from a password
	Bcrypt string   // hash of the password for etcd's snapshots; an imported user has no Hash until its first login
}

// Anonymous is the Command.By of clients without a token. They have all rights unless the state requires tokens.
const Anonymous = "*"

// AnonymousName is the name of the token whose rights apply to clients without a token once tokens are required.
const AnonymousName = "anonymous"

// Rights are what a client may do. The zero Rights permit nothing.
type Rights struct {
	Grants  []Grant
	Cluster bool // change members and transfer leadership
	Tokens  bool // create and delete tokens that have no more rights than these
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
func (g *Grant) Span() Span {
	switch g.End {
	case "":
		return Prefix(g.Prefix)
	case NoEnd:
		return Span{Start: g.Prefix}
	}
	return Span{g.Prefix, g.End}
}

// permits reports whether the grant permits reading, or writing, its keys.
func (g *Grant) permits(write bool) bool {
	if write {
		return g.Write
	}
	return !g.WriteOnly
}

// AllRights are the rights of clients that need no token.
var AllRights = Rights{Grants: []Grant{{Write: true}}, Cluster: true, Tokens: true}

// Allows reports whether the grants together permit reading, or writing, all keys in the span.
func (r *Rights) Allows(span Span, write bool) bool {
	for from := span.Start; ; {
		end, ok := r.grantEnd(from, write)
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

// grantEnd returns the Span.End of a grant that permits reading, or writing, the key, and whether there is one.
func (r *Rights) grantEnd(key string, write bool) (end string, ok bool) {
	for i := range r.Grants {
		g := &r.Grants[i]
		if !g.permits(write) {
			continue
		}
		if g.End == "" && !strings.HasPrefix(key, g.Prefix) {
			continue // without computing the span, which allocates
		}
		if span := g.Span(); span.Contains(key) {
			return span.End, true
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
	for _, g := range other.Grants {
		if g.Write && !r.Allows(g.Span(), true) {
			return false
		}
		if !g.WriteOnly && !r.Allows(g.Span(), false) {
			return false
		}
	}
	return true
}

// Allowed reports whether the sender of the command, Command.By, has the required rights. This is
// the only place that checks the rights for changes. It is called before a command is proposed, to
// refuse it early, and again when it is applied, because the token may have been deleted, or its
// secret replaced, in the meantime.
func (s *State) Allowed(c *Command) bool {
	switch c.By {
	case "":
		return true
	case Anonymous:
		return !s.tokens.required
	}
	t, ok := s.sender(c)
	if !ok {
		return false
	}
	r := &t.Rights
	switch c.Op {
	case OpPut, OpDelete: // the result of a precondition reveals the current entry
		key := SingleKey(c.Key)
		return r.Allows(key, true) && (c.If.Kind == CheckNothing || r.Allows(key, false)) && s.mayUseLease(r, c.By, c.Lease)
	case OpDeleteRange:
		return r.Allows(c.Span, true)
	case OpTxn:
		return s.allowedTxn(r, c.By, c.Txn)
	case OpGrant:
		return slices.ContainsFunc(r.Grants, func(g Grant) bool { return g.Write })
	case OpKeepAlive:
		// A new TTL can end the lease earlier, so it requires the right to end it.
		return s.mayUseLease(r, c.By, c.Lease) && (c.TTL == 0 || s.mayEndLease(r, c.Lease))
	case OpRevoke:
		return s.mayUseLease(r, c.By, c.Lease) && s.mayEndLease(r, c.Lease)
	case OpBumpRevision, OpCompact:
		return r.Allows(Span{}, true)
	case OpCreateToken, OpRestoreTokens:
		// A token that expires must not create tokens, because those could outlive it. Neither must a token with limits:
		// each new token takes space itself, and has a quota of its own for its prefixes and leases.
		// A backup can contain any token, including the one for anonymous clients, so a restore needs all rights.
		return t.IsAdmin() ||
			c.Op == OpCreateToken && r.Tokens && t.TTL == 0 && t.Limits == Limits{} && r.Includes(&c.Token.Rights)
	case OpAuth:
		return t.IsAdmin()
	case OpDeleteToken:
		return s.mayManage(&t, c.Key)
	case OpUpdateToken:
		// A new secret for another token is equivalent to a new token, so a token with limits may replace only its own
		// secret.
		keepsQuota := c.Key == t.Name && c.Update.applyTo(t.Limits) == t.Limits
		return t.TTL == 0 && (t.Limits == Limits{} || keepsQuota) && s.mayManage(&t, c.Key)
	}
	return false
}

// mayManage reports whether t may change or delete the named token. Only an admin may manage a user, because a user may
// be granted any right later.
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

// sender returns the token that sent the command, unless the token was deleted or no longer accepts the secret that was
// used.
func (s *State) sender(c *Command) (Token, bool) {
	name := c.By[:max(strings.LastIndexByte(c.By, '@'), 0)]
	t, ok := s.Token(strings.ReplaceAll(name, "\x00", " "))
	return t, ok && t.Principal == c.By && c.Credentials.matches(&t)
}

// HideLeases returns a copy of the command in which the leases that its sender may not use are replaced by missing, the
// ID of a lease that does not exist. Its result therefore does not reveal which leases exist.
func (s *State) HideLeases(c *Command, missing int64) *Command {
	t, _ := s.sender(c)
	hidden := *c
	if !s.mayUseLease(&t.Rights, c.By, c.Lease) && c.Op != OpGrant { // the ID of a new lease must be free
		hidden.Lease = missing
	}
	if c.Txn != nil {
		hidden.Txn = s.hideTxnLeases(&t.Rights, c.By, c.Txn, missing)
	}
	return &hidden
}

func (s *State) hideTxnLeases(r *Rights, by string, t *Txn, missing int64) *Txn {
	hidden := *t
	for _, branch := range []*[]TxnOp{&hidden.Then, &hidden.Else} {
		*branch = slices.Clone(*branch)
		for i := range *branch {
			o := &(*branch)[i]
			if o.Op == OpTxn {
				o.Txn = s.hideTxnLeases(r, by, o.Txn, missing)
			} else if o.TTL == 0 && !s.mayUseLease(r, by, o.Lease) { // with a TTL, it would create the missing lease
				o.Lease = missing
			}
		}
	}
	return &hidden
}

// allowedTxn checks both branches, not only the one that will be executed: otherwise the result
// would reveal values that the comparisons have read.
func (s *State) allowedTxn(r *Rights, by string, t *Txn) bool {
	for i := range t.If {
		if !r.Allows(t.If[i].span(), false) {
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
		return r.Allows(SingleKey(o.Key), true) && s.mayUseLease(r, by, o.Lease)
	case OpDeleteRange:
		return r.Allows(o.Span, true)
	case OpTxn:
		return s.allowedTxn(r, by, o.Txn)
	default: // OpGet, because the command is valid
		return r.Allows(o.Span, false)
	}
}

// mayUseLease reports whether the client may attach keys to a lease, or renew it. Because a lease
// determines how long its keys exist, it is reserved for the token that created it, and for clients
// that may write all keys. A lease from before tokens were required has no such owner, so it is
// available to any client that may write its keys. 0 means no lease.
func (s *State) mayUseLease(r *Rights, by string, lease int64) bool {
	l, ok := s.leases.byID.Get(lease)
	if !ok || l.by == by || r.Allows(Span{}, true) {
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
		end, ok := r.grantEnd(keys[0], true)
		if !ok {
			return false
		}
		if end == "" {
			return true
		}
		from = end
	}
}

// token is a Token in the state.
type token struct {
	Token
	// deadline is when the token expires, by the state's clock. It is 0 if the token has no TTL or is waiting for a
	// tick. While a restored token is waiting, deadline is its negated remaining time.
	deadline int64
	index    uint64 // of the log entry that set its secret
}

// timer returns when the token or its previous secret expires, whichever is first, and false if neither does. Both
// start at the same tick; until then, the time is not positive.
func (t *token) timer() (at int64, ok bool) {
	overlapEndsFirst := t.TTL == 0 || t.PreviousUntil < t.deadline
	if t.PreviousUntil != 0 && overlapEndsFirst {
		return t.PreviousUntil, true
	}
	return t.deadline, t.TTL != 0
}

func (t *token) code(c *coder) {
	t.Token.code(c)
	number(c, &t.deadline)
	number(c, &t.index)
	c.hash(t.Previous[:])
	number(c, &t.PreviousUntil)
	t.Limits.code(c)
	t.codeUser(c)
}

// HasSecret reports whether sum is the hash of a valid secret of the token.
func (t *Token) HasSecret(sum [32]byte) bool {
	now := subtle.ConstantTimeCompare(t.Hash[:], sum[:])
	before := subtle.ConstantTimeCompare(t.Previous[:], sum[:])
	return now|before == 1
}

func (t *Token) code(c *coder) {
	c.string(&t.Name)
	c.hash(t.Hash[:])
	list(c, &t.Rights.Grants, func(g *Grant) {
		c.string(&g.Prefix)
		c.bool(&g.Write)
	})
	c.bool(&t.Rights.Cluster)
	c.bool(&t.Rights.Tokens)
	c.duration(&t.TTL)
	c.string(&t.Principal)
}

// tokens are all tokens of a state.
type tokens struct {
	byName   *btree.Map[string, token]
	due      timers[string]
	sum      uint64 // sum of hashOf over byName, modulo 2^64
	bytes    int64  // sum of token.size
	required bool   // every client needs a token: since the first OpCreateToken, or since AuthEnable
	revision uint64 // number of changes by OpAuth
	fences   uint64 // number of applied OpFence commands
}

func newTokens() tokens {
	return tokens{byName: new(btree.Map[string, token]), due: newTimers[string]()}
}

func (t *tokens) clone() tokens {
	c := *t
	c.byName = t.byName.Copy()
	c.due = t.due.clone()
	return c
}

// size estimates how many bytes of memory the token needs.
func (t *token) size() int64 {
	n := int64(400 + len(t.Roles)*(16+MaxUserName))
	for _, g := range t.Rights.Grants {
		n += 48 + int64(len(g.Prefix)+len(g.End))
	}
	return n
}

func (t *tokens) set(k token) {
	t.bytes += k.size()
	t.byName.Set(k.Name, k)
	if at, ok := k.timer(); ok {
		t.due.add(k.Name, at, k.index)
	}
	t.sum += hashOf(&k)
}

func (t *tokens) drop(name string) (k token, ok bool) {
	k, ok = t.byName.Delete(name)
	if ok {
		at, _ := k.timer()
		t.due.remove(name, at, k.index)
		t.bytes -= k.size()
		t.sum -= hashOf(&k)
	}
	return k, ok
}

// IsAdmin reports whether the token has all rights and no limits, and never expires.
func (t *Token) IsAdmin() bool {
	if t.TTL != 0 || t.hasLimits() {
		return false
	}
	return t.Rights.Includes(&AllRights) || slices.Contains(t.Roles, Root)
}

func (t *Token) hasLimits() bool { return t.Limits != Limits{} }

// dropPrevious makes the previous secret invalid.
func (t *Token) dropPrevious() {
	t.Previous = [32]byte{}
	t.PreviousUntil = 0
}

// isLastAdmin reports whether the named token is the last admin, which must be kept. by is a Command.By. A
// client that has all rights without a token in the state does not need an admin.
func (s *State) isLastAdmin(by, name string) bool {
	t, _ := s.Token(name)
	if by == "" || by == Anonymous || !t.IsAdmin() {
		return false
	}
	another := func(t token) bool { return t.Name != name && t.IsAdmin() }
	return !slices.ContainsFunc(s.tokens.byName.Values(), another)
}

// createToken creates a token. If the client is anonymous, this is the first token, and it must be
// able to create all others: otherwise nobody could.
func (s *State) createToken(c *Command, index uint64) Result {
	t := *c.Token
	if c.By == Anonymous && !t.IsAdmin() {
		return s.refuse(RefusedLastToken)
	}
	if why := s.addToken(t, index); why != NotRefused {
		return s.refuse(why)
	}
	s.tokens.required = true
	if t.Limits != (Limits{}) {
		s.countUsage()
	}
	return Result{Revision: s.revision}
}

// addToken adds a token, a user or a role.
func (s *State) addToken(t Token, index uint64) Refusal {
	if _, exists := s.tokens.byName.Get(t.Name); exists {
		return RefusedExists
	}
	if s.tokens.byName.Len() >= MaxTokens {
		return RefusedTooManyTokens
	}
	t.Principal = principalOf(t.Name, index)
	s.tokens.set(token{Token: t, index: index})
	return NotRefused
}

// Update changes a token. Its holder keeps its leases.
type Update struct {
	// Hash is the hash of a new secret, or zero to keep the current one. With a new secret, the TTL
	// of the token starts over, and the previous secret remains valid for Overlap.
	Hash    [32]byte
	Overlap time.Duration
	// MaxBytes and MaxKeys replace the fields of Token.Limits. Nil keeps the current limit.
	MaxBytes, MaxKeys *int64
}

// applyTo returns the limits after the update.
func (u *Update) applyTo(l Limits) Limits {
	if u.MaxBytes != nil {
		l.Bytes = *u.MaxBytes
	}
	if u.MaxKeys != nil {
		l.Keys = *u.MaxKeys
	}
	return l
}

func (u *Update) code(c *coder) {
	c.hash(u.Hash[:])
	c.duration(&u.Overlap)
	for _, limit := range [...]**int64{&u.MaxBytes, &u.MaxKeys} {
		if present(c, limit) {
			number(c, *limit)
		}
	}
}

func (s *State) updateToken(c *Command, index uint64) Result {
	u := c.Update
	setsLimits := u.applyTo(Limits{}) != Limits{}
	if setsLimits {
		if old, _ := s.Token(c.Key); old.User {
			return s.refuse(RefusedUserQuota)
		}
		if s.isLastAdmin(c.By, c.Key) {
			return s.refuse(RefusedLastToken)
		}
	}

	t, ok := s.tokens.drop(c.Key)
	if !ok {
		return Result{Revision: s.revision}
	}
	if u.Hash != [32]byte{} {
		t.dropPrevious()
		if u.Overlap >= time.Millisecond {
			t.Previous = t.Hash
			t.PreviousUntil = -u.Overlap.Milliseconds()
		}
		t.Hash = u.Hash
		t.Salt = ""
		t.Bcrypt = ""
		t.deadline = 0 // the TTL starts over at the next tick
		t.index = index
	}
	t.Limits = u.applyTo(t.Limits)
	s.tokens.set(t)
	s.countUsage()
	return Result{Revision: s.revision, Existed: true}
}

func (s *State) deleteToken(c *Command) Result {
	if s.isLastAdmin(c.By, c.Key) {
		return s.refuse(RefusedLastToken)
	}
	_, existed := s.tokens.drop(c.Key)
	return Result{Revision: s.revision, Existed: existed}
}

// start sets the deadlines of tokens whose new secret the tick's proposer had applied.
func (t *tokens) start(tick *ClockAdvance, clock int64) {
	for {
		name, ok := t.due.nextWaiting(tick)
		if !ok {
			return
		}
		k, _ := t.drop(name)
		if k.TTL != 0 {
			left := k.TTL.Milliseconds()
			if k.deadline != 0 { // the token was restored
				left = -k.deadline
			}
			k.deadline = clock + left
		}
		if k.PreviousUntil < 0 {
			k.PreviousUntil = clock - k.PreviousUntil
		}
		t.set(k)
	}
}

func (t *tokens) expire(clock int64) {
	for {
		name, ok := t.due.nextDue(clock)
		if !ok {
			return
		}
		k, _ := t.drop(name)
		if k.TTL == 0 || k.deadline > clock { // only the overlap has ended
			k.dropPrevious()
			t.set(k)
		}
	}
}

// Token returns the token with the name, and whether it exists.
func (s *State) Token(name string) (Token, bool) {
	t, ok := s.tokens.byName.Get(name)
	if !ok || t.isRole() {
		return Token{}, false
	}
	return s.present(t), true
}

// present returns a token for readers, with its Usage and the rights of its roles.
func (s *State) present(t token) Token {
	t.Usage = s.usageOf(&t.Token)
	if slices.Contains(t.Roles, Root) {
		t.Rights = AllRights
	} else if len(t.Roles) > 0 {
		lists := append(make([][]Grant, 0, 4), t.Rights.Grants)
		for _, name := range t.Roles {
			grants, _ := s.Role(name)
			lists = append(lists, grants)
		}
		t.Rights.Grants = slices.Concat(lists...)
	}
	return t.Token
}

// NeedsToken reports whether clients need a token.
func (s *State) NeedsToken() bool { return s.tokens.required }

// Tokens returns all tokens, sorted by name.
func (s *State) Tokens() []Token {
	var all []Token
	for _, t := range s.tokens.byName.Scan {
		if !t.isRole() {
			all = append(all, s.present(t))
		}
	}
	return all
}

// Validate checks the name, the size and the limits of the token.
func (t *Token) Validate() error {
	if t.User {
		return t.validateUser()
	}
	if err := checkTokenName(t.Name); err != nil {
		return err
	}
	if len(t.Rights.Grants) > MaxGrants {
		return fmt.Errorf("a token can have %d grants, not %d", MaxGrants, len(t.Rights.Grants))
	}
	for _, g := range t.Rights.Grants {
		if len(g.Prefix) > MaxKeySize {
			return fmt.Errorf("the prefix of a grant can have %d bytes, not %d", MaxKeySize, len(g.Prefix))
		}
	}
	return t.Limits.validate()
}

func checkTokenName(name string) error {
	invalid := func(c rune) bool { return (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' }
	if name == "" || len(name) > MaxTokenName || strings.ContainsFunc(name, invalid) {
		return fmt.Errorf("invalid token name %.80q: it must have 1 to %d characters of a-z, 0-9 and -", name, MaxTokenName)
	}
	return nil
}

// SavedToken is a token in a backup. The state's clock has no meaning in another cluster, so Expires and PreviousUntil
// are wall-clock times in Unix milliseconds. Expires applies only with a TTL.
type SavedToken struct {
	Token
	Expires  int64
	Leases   []int64 // the leases that it has created
	Disabled bool    // the cluster did not require tokens
}

// maxSavedLeases limits the leases of all saved tokens together, because one command restores them. The lowest IDs are
// kept: these are the oldest leases, which are the most likely ones to be renewed.
const maxSavedLeases = 100_000

// code also defines the format in backups, which all later versions must be able to read.
func (t *SavedToken) code(c *coder) {
	t.Token.code(c)
	t.Limits.code(c)
	c.hash(t.Previous[:])
	number(c, &t.PreviousUntil)
	number(c, &t.Expires)
	list(c, &t.Leases, func(id *int64) { number(c, id) })
	if !c.reading || len(c.b) > 0 { // older backups end here
		t.codeUser(c)
		c.bool(&t.Disabled)
	}
}

// DecodeToken decodes and validates a token from SaveTokens.
func DecodeToken(data []byte) (t SavedToken, err error) {
	in := coder{b: data, reading: true}
	t.code(&in)
	if err := in.end(); err != nil {
		return t, err
	}
	return t, t.Validate()
}

// SaveTokens calls add with each token whose rights are included in r, encoded as a SavedToken. Users and roles require
// all rights. now is the wall clock.
func (s *State) SaveTokens(r *Rights, now int64, add func(name string, data []byte)) {
	leases := map[string][]int64{}
	n := 0
	s.leases.byID.Scan(func(id int64, l lease) bool {
		if l.keys > 0 && strings.Contains(l.by, "@") { // a backup has no leases without keys
			leases[l.by] = append(leases[l.by], id)
			n++
		}
		return n < maxSavedLeases
	})

	wall := func(deadline int64) int64 {
		if deadline <= 0 { // it is waiting for a tick, or there is none
			return now - deadline
		}
		return now + deadline - s.clock - MaxLag(deadline-s.clock) // early rather than late
	}

	for _, t := range s.tokens.byName.Values() {
		if !r.Includes(&t.Rights) {
			continue
		}
		if t.User && !r.Includes(&AllRights) {
			continue
		}

		deadline := cmp.Or(t.deadline, -t.TTL.Milliseconds()) // a token that has not started has its whole TTL left
		saved := SavedToken{
			Token:    t.Token,
			Expires:  wall(deadline),
			Leases:   leases[t.Principal],
			Disabled: !s.tokens.required,
		}
		saved.PreviousUntil = wall(t.PreviousUntil)

		var out coder
		saved.code(&out)
		add(t.Name, out.b)
	}
}

// restoreTokens creates the tokens of a backup whose names are not in use. They cannot be created one by one, because
// the first one would lock out an anonymous sender.
//
// A token gets back only the leases that the sender owns, because the sender restored them with their keys. Another
// client's lease has the same ID only by coincidence.
func (s *State) restoreTokens(c *Command, index uint64) Result {
	isNewAdmin := func(t SavedToken) bool {
		_, exists := s.Token(t.Name)
		return !exists && t.IsAdmin()
	}
	enables := slices.ContainsFunc(c.Saved, func(t SavedToken) bool { return !t.Disabled })
	hadTokens := s.tokens.required || s.tokens.revision > 0
	switch {
	case c.If.Kind == CheckAbsent && hadTokens:
		return s.refuse(RefusedCondition)
	case c.By == Anonymous && enables && !slices.ContainsFunc(c.Saved, isNewAdmin):
		return s.refuse(RefusedLastToken)
	case s.tokens.byName.Len()+len(c.Saved) > MaxTokens:
		return s.refuse(RefusedTooManyTokens)
	}

	for i := range c.Saved {
		saved := &c.Saved[i]
		if _, exists := s.tokens.byName.Get(saved.Name); exists {
			continue
		}
		s.restoreToken(saved, c, index)
		if enables {
			s.tokens.required = true
		}
	}
	s.countUsage()
	return Result{Revision: s.revision}
}

// restoreToken creates one token of the command c, and gives it back its leases.
func (s *State) restoreToken(saved *SavedToken, c *Command, index uint64) {
	// The upper limits matter if the clock of the old cluster was ahead. An expired token is removed by the next ticks.
	left := min(max(saved.Expires-c.Wall, 1), saved.TTL.Milliseconds())
	overlap := min(max(saved.PreviousUntil-c.Wall, 0), MaxTTL.Milliseconds())

	// Negative times start to run at the next tick.
	k := token{Token: saved.Token, deadline: -left, index: index}
	k.Principal = principalOf(saved.Name, index)
	k.PreviousUntil = -overlap
	if overlap == 0 || k.Previous == [32]byte{} {
		k.dropPrevious()
	}
	if k.User {
		s.tokens.revision++
	}
	s.tokens.set(k)

	for _, id := range saved.Leases {
		if l, ok := s.leases.byID.Get(id); ok && l.by == c.By {
			l.by = k.Principal
			s.leases.set(l)
		}
	}
}
