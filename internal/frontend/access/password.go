package access

import (
	"cmp"
	"context"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"net"
	"runtime"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/crypto/bcrypt"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// The secret of a user's token is derived from its password with PBKDF2 (RFC 8018). A login repeats the derivation, and
// returns an ordinary token. So there are no sessions: every member accepts the token until the password is changed.
//
// A derivation is slow on purpose, and anyone can request one. A login therefore waits in three queues:
//
//  1. for its client address and user name. After a wrong password, the next attempt waits for guessInterval.
//  2. for its client address, so that addresses take turns.
//  3. for a CPU. Half of the CPUs remain free for other requests.

const (
	// MaxPassword is the maximum length of a password in bytes.
	MaxPassword = 1 << 10

	guessInterval   = time.Second
	maxLogins       = 4096 // in progress; one client address can have half of them
	maxQueuedLogins = 128  // for one client address and user name
)

// Errors of Login.
var (
	ErrWrongPassword = errors.New("wrong user name or password")
	ErrNoLogin       = errors.New("the cluster does not require tokens")
)

// iterations is OWASP's recommendation for PBKDF2-HMAC-SHA256. Stored hashes depend on it, so only tests change it.
var iterations = 600_000

// cpus is a semaphore for derivations.
var cpus = make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1))

// logins are the logins in progress.
type logins struct {
	slots  Slots
	failed rateLimit
	mu     sync.Mutex
	queues map[queueKey]*queue
}

// queueKey identifies a queue. user is empty for the queue of a client address.
type queueKey struct{ host, user string }

// queue lets logins proceed one at a time. It exists only while it has any.
type queue struct {
	turn chan struct{} // capacity 1
	size int           // guarded by logins.mu
	// The last password that was verified, and its token. Clients that start together then need only one derivation.
	// Guarded by turn.
	verified [sha256.Size]byte
	token    string
}

// enter waits for the turn in a queue of at most limit logins. The caller must call leave unless there is an error.
func (l *logins) enter(ctx context.Context, key queueKey, limit int) (_ *queue, leave func(), _ error) {
	q, size := l.resize(key, 1)
	if size > limit || !acquire(ctx, q.turn) {
		l.resize(key, -1)
		return nil, nil, errs.Overloaded
	}
	return q, func() { <-q.turn; l.resize(key, -1) }, nil
}

// resize changes the size of a queue, and returns the queue with its new size.
func (l *logins) resize(key queueKey, change int) (*queue, int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.queues == nil {
		l.queues = map[queueKey]*queue{}
	}
	q := cmp.Or(l.queues[key], &queue{turn: make(chan struct{}, 1)})
	l.queues[key] = q
	if q.size += change; q.size == 0 {
		delete(l.queues, key)
	}
	return q, q.size
}

func acquire(ctx context.Context, semaphore chan<- struct{}) bool {
	select {
	case semaphore <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// host returns the client's address without the port. All addresses of an IPv6 /64 network count as one, because a
// single machine can use any of them.
func (c *Caller) host() string {
	host, _, _ := net.SplitHostPort(c.Addr) // empty in some tests
	if ip := net.ParseIP(host); ip != nil && ip.To4() == nil {
		return ip.Mask(net.CIDRMask(64, 128)).String()
	}
	return host
}

// compute runs a slow function when it is the turn of the client's address, and a CPU is available.
func (c *Caller) compute(ctx context.Context, f func()) error {
	_, leave, err := c.Access.logins.enter(ctx, queueKey{host: c.host()}, maxLogins)
	if err != nil {
		return err
	}
	defer leave()
	if !acquire(ctx, cpus) {
		return errs.Overloaded
	}
	defer func() { <-cpus }()
	f()
	return nil
}

// derive returns the token for a password, and the hash of its secret.
func derive(user, password, salt string) (token string, hash [sha256.Size]byte) {
	secret, err := pbkdf2.Key(sha256.New, password, []byte(salt), iterations, sha256.Size)
	if err != nil {
		panic(err) // panic: the parameters are constant and valid
	}
	return tokenWithSecret(user, secret)
}

// HashPassword sets the fields of change for a new password.
func (c *Caller) HashPassword(ctx context.Context, change *kv.AuthChange, password string) error {
	if len(password) > MaxPassword {
		return &Error{Err: errs.BadRequest, Detail: "a password can have at most 1024 bytes"}
	}
	change.Salt = rand.Text()
	return c.compute(ctx, func() { _, change.Hash = derive(change.User, password, change.Salt) })
}

// Login returns the token for a user and its password. The password may also be the token itself. convert must
// execute its argument with all rights; it is called at the first login of a user from etcd.
//
// Login returns errs.Overloaded if too many others are waiting, or if it had to wait until ctx ended.
func (c *Caller) Login(ctx context.Context, user, password string, convert func(*kv.AuthChange) error) (token string, err error) {
	a := c.Access
	bearer := Caller{Access: a, Credentials: Credentials{Authorization: []string{"Bearer " + password}}}
	isToken := func() bool {
		t, err := bearer.lookupToken()
		return err == nil && t != everyone && t.Name == user
	}
	if isToken() { // this needs no majority
		return password, nil
	}
	if !a.logins.slots.Acquire(c.host(), maxLogins) {
		return "", errs.Overloaded
	}
	defer a.logins.slots.Release(c.host())
	switch err = a.Tokens.FreshTokens(ctx); {
	case err != nil:
		return "", err
	case a.Root == nil && !a.Tokens.NeedsToken():
		return "", ErrNoLogin
	case isToken():
		return password, nil
	}
	if token, err = c.checkPassword(ctx, user, password, convert); err == ErrWrongPassword {
		a.logins.failed.warn(a.Log, "rejected logins with a wrong user name or password",
			zap.String("last_from", c.Addr), zap.String("last_user", errs.Quote(user)))
	}
	return token, err
}

// checkPassword is the part of Login that waits in the queues.
func (c *Caller) checkPassword(ctx context.Context, user, password string, convert func(*kv.AuthChange) error) (string, error) {
	a := c.Access
	if t, _ := a.Tokens.Token(user); t.Salt == "" || len(password) > MaxPassword {
		return "", ErrWrongPassword
	}
	q, leave, err := a.logins.enter(ctx, queueKey{c.host(), user}, maxQueuedLogins)
	if err != nil {
		return "", err
	}
	t, _ := a.Tokens.Token(user) // it may have changed meanwhile
	if sum := sha256.Sum256([]byte(t.Salt + password)); sum != q.verified {
		token, err := c.verify(ctx, &t, password, convert)
		if err != nil {
			time.AfterFunc(guessInterval, leave)
			return "", err
		}
		q.verified, q.token = sum, token
	}
	defer leave()
	return q.token, nil
}

// verify returns the token of t if the password is correct.
func (c *Caller) verify(ctx context.Context, t *kv.Token, password string, convert func(*kv.AuthChange) error) (token string, _ error) {
	change, matchesEtcd := &kv.AuthChange{Op: kv.ConvertPassword, User: t.Name, Salt: t.Salt}, false
	err := c.compute(ctx, func() {
		token, change.Hash = derive(t.Name, password, t.Salt)
		matchesEtcd = t.Bcrypt != "" && bcrypt.CompareHashAndPassword([]byte(t.Bcrypt), []byte(password)) == nil
	})
	switch {
	case err != nil:
		return "", err
	case matchesEtcd:
		return token, convert(change)
	case t.HasSecret(change.Hash):
		return token, nil
	}
	return "", ErrWrongPassword
}
