package access

import (
	"cmp"
	"context"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sync/semaphore"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// The secret of a user's token is derived from its password with PBKDF2 (RFC 8018). A login repeats the derivation, and
// returns an ordinary token. There are no sessions: every member accepts the token until the password is changed.
//
// A derivation is slow on purpose, and anyone can request one, so logins wait in queues:
//
//	queue             concurrency    purpose
//	address and user  1              after a wrong password, the next attempt waits for guessInterval
//	all guessers      1              all clients that have just sent a wrong password count as one address
//	address           1              addresses take turns
//	CPUs              half the CPUs  other requests can still be served
//
// Once a user has logged in from an address, its logins from there need no derivation: the member remembers a keyed
// hash of the password. These logins wait only in a queue that allows knownGuesses wrong passwords per guessInterval. A
// client that guesses therefore does not lock out others behind the same proxy.

const (
	maxPassword     = 72 // bytes of a new password; the limit of bcrypt, and so of etcd
	guessInterval   = time.Second
	knownGuesses    = 64
	maxLogins       = 4096   // in progress; one client address can have half of them
	maxQueuedLogins = 256    // for one client address and user
	maxKnownLogins  = 16_384 // that the member remembers
)

// Errors of Login.
var (
	ErrWrongPassword = errors.New("wrong user name or password")
	ErrNoLogin       = errors.New("the cluster does not require tokens")
)

// iterations is OWASP's recommendation for PBKDF2-HMAC-SHA256. Stored hashes depend on it, so only tests change it.
var iterations = 600_000

// cpus is a semaphore for derivations.
var cpus = semaphore.NewWeighted(int64(max(runtime.GOMAXPROCS(0)/2, 1)))

// knownKey makes the hashes in knownLogin useless outside this process.
var knownKey = rand.Text()

// logins are the logins in progress, and those that have succeeded.
type logins struct {
	slots  Slots
	failed rateLimit
	mu     sync.Mutex
	queues map[queueKey]*queue
	known  map[queueKey]knownLogin
}

// queueKey identifies a queue. For an address's queue, user is empty. For the queue of all guessers, host is empty too.
type queueKey struct {
	host, user string
	turns      int // logins that proceed at once; more than one if the user has logged in from this address
}

type knownLogin struct {
	salt, token string
	sum         [sha256.Size]byte // of knownKey and the password
}

// queue lets a limited number of logins proceed. It exists only while it contains a login.
type queue struct {
	turns       chan struct{}   // a semaphore
	size        int             // guarded by logins.mu
	guessed     context.Context // ends after the first wrong password
	markGuessed context.CancelFunc
}

// enter waits for a turn in a queue. The caller must call leave unless there is an error.
func (l *logins) enter(ctx context.Context, key queueKey) (_ *queue, leave func(), _ error) {
	q, size := l.resize(key, 1)
	var rejected <-chan struct{}
	if size > 2*cap(q.turns)+3 { // a long queue of guesses would only use up the memory and the slots for other logins
		rejected = q.guessed.Done()
	}
	if key.user == "" || size <= maxQueuedLogins {
		select {
		case q.turns <- struct{}{}:
			return q, func() { <-q.turns; l.resize(key, -1) }, nil
		case <-rejected:
		case <-ctx.Done():
		}
	}
	l.resize(key, -1)
	return nil, nil, errs.Overloaded
}

// resize changes the size of a queue, and returns the queue with its new size.
func (l *logins) resize(key queueKey, change int) (*queue, int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.queues == nil {
		l.queues, l.known = map[queueKey]*queue{}, map[queueKey]knownLogin{}
	}
	q := l.queues[key]
	if q == nil {
		q = &queue{turns: make(chan struct{}, key.turns)}
		q.guessed, q.markGuessed = context.WithCancel(context.Background())
		l.queues[key] = q
	}
	q.size += change
	if q.size == 0 {
		delete(l.queues, key)
	}
	return q, q.size
}

// recall returns the last login of a user from an address, and whether it used the user's current password.
func (l *logins) recall(host string, user *kv.Token) (knownLogin, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	k, ok := l.known[queueKey{host: host, user: user.Name}]
	return k, ok && k.salt == user.Salt
}

func (l *logins) remember(host, user string, k knownLogin) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.known) == maxKnownLogins {
		clear(l.known)
	}
	l.known[queueKey{host: host, user: user}] = k
}

// host returns the client's address without the port. All addresses of an IPv6 /64 network count as one, because a
// single machine can use any of them.
func (c *Caller) host() string {
	host, _, _ := net.SplitHostPort(c.Addr)
	if ip := net.ParseIP(host); ip != nil && ip.To4() == nil {
		return ip.Mask(net.CIDRMask(64, 128)).String()
	}
	return cmp.Or(host, "unknown")
}

// compute runs a slow function once the client's address has its turn and a CPU is available.
func (c *Caller) compute(ctx context.Context, f func()) error {
	_, leave, err := c.Access.logins.enter(ctx, queueKey{host: c.host(), turns: 1})
	if err != nil {
		return err
	}
	defer leave()
	if cpus.Acquire(ctx, 1) != nil {
		return errs.Overloaded
	}
	defer cpus.Release(1)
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
	if len(password) > maxPassword {
		return &Error{Err: errs.BadRequest, Detail: fmt.Sprintf("a password can have at most %d bytes", maxPassword)}
	}
	change.Salt = rand.Text()
	return c.compute(ctx, func() {
		_, change.Hash = derive(change.User, password, change.Salt)
		hash, _ := bcrypt.GenerateFromPassword([]byte(password), bcrypt.DefaultCost) // fails only if it is too long
		change.Bcrypt = string(hash)
	})
}

// Login returns the token for a user and its password. The password may also be the token itself. convert must
// execute its argument with all rights; it is called at the first login of a user imported from etcd.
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
func (c *Caller) checkPassword(ctx context.Context, user, password string, convert func(*kv.AuthChange) error) (token string, err error) {
	password = password[:min(len(password), maxPassword)] // older versions of etcd accepted longer ones, but ignored the rest
	l := &c.Access.logins
	host := c.host()
	sum := sha256.Sum256([]byte(knownKey + password))
	t, _ := c.Access.Tokens.Token(user)
	if t.Salt == "" {
		return "", ErrWrongPassword
	}
	key := queueKey{host, user, 1}
	if _, known := l.recall(host, &t); known {
		key.turns = knownGuesses
	}
	q, leave, err := l.enter(ctx, key)
	if err != nil {
		return "", err
	}
	defer func() {
		if err != ErrWrongPassword {
			leave()
			return
		}
		q.markGuessed()
		time.AfterFunc(guessInterval, leave)
	}()
	if k, known := l.recall(host, &t); known && k.sum == sum { // again, because another login may just have succeeded
		return k.token, nil
	} else if known {
		return "", ErrWrongPassword
	}
	if q.guessed.Err() != nil {
		_, leaveGuessers, err := l.enter(ctx, queueKey{turns: 1})
		if err != nil {
			return "", err
		}
		defer leaveGuessers()
	}
	if token, err = c.verify(ctx, &t, password, convert); err == nil {
		l.remember(host, user, knownLogin{t.Salt, token, sum})
	}
	return token, err
}

// verify returns the token of t if the password is correct.
func (c *Caller) verify(ctx context.Context, t *kv.Token, password string, convert func(*kv.AuthChange) error) (token string, _ error) {
	change, matchesEtcd := &kv.AuthChange{Op: kv.ConvertPassword, User: t.Name, Salt: t.Salt, Bcrypt: t.Bcrypt}, false
	err := c.compute(ctx, func() {
		token, change.Hash = derive(t.Name, password, t.Salt)
		// bcrypt also accepts repetitions of the password with NUL in between. Those must not replace it.
		matchesEtcd = t.Hash == [sha256.Size]byte{} && !strings.Contains(password, "\x00") &&
			bcrypt.CompareHashAndPassword([]byte(t.Bcrypt), []byte(password)) == nil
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
