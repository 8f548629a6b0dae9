package access

import (
	"cmp"
	"context"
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
	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sync/semaphore"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/fairshare"
)

// The secret of a user's token is derived from its password with Argon2id (RFC 9106). A login repeats the derivation,
// and returns an ordinary token. There are no sessions: every member accepts the token until the password is changed,
// or until the time in the token (see expiry.go).
//
// A derivation is deliberately slow, and anyone can request one. Derivations therefore use at most half of the CPUs,
// and client addresses take turns, so that one address cannot delay all others. The only penalty for a wrong password
// is the time that the check takes, because a lockout would also affect clients that share the attacker's address or
// user name.
//
// The member remembers each user's last correct password, so that many machines can log in with one derivation. The
// member looks up the password only when it is the login's turn, and a wrong password then holds the turn for
// guessTime. Otherwise, an attacker could treat any response that is not immediate as a rejection and try the next
// password without waiting. Unlike a derivation, guessTime does not take longer on a busy machine, where a longer delay
// would make other clients at the attacker's address time out.

const (
	maxPassword    = 72           // bytes of a new password; the limit of bcrypt, and so of etcd
	maxKnownLogins = kv.MaxTokens // number of logins that the member remembers

	guessTime = 100 * time.Millisecond // the minimum time that a login with a wrong password holds its turn
)

// Of the Argon2id parameters that OWASP recommends, these need the least memory. Stored hashes depend on them.
const (
	argonMemoryKiB = 7 << 10
	argonPasses    = 5
	argonThreads   = 1
)

// maxDerivations limits concurrent derivations so that they use at most 28 MiB even on a machine with many CPUs.
const maxDerivations = 4

// Errors of Login.
var (
	ErrWrongPassword = errors.New("wrong user name or password")
	ErrNoLogin       = errors.New("the cluster does not require tokens")
)

// stretch returns the secret for a password. Only tests replace it.
var stretch = func(password, salt string) []byte {
	return argon2.IDKey([]byte(password), []byte(salt), argonPasses, argonMemoryKiB, argonThreads, sha256.Size)
}

// cpus is a semaphore for derivations.
var cpus = semaphore.NewWeighted(int64(min(max(runtime.GOMAXPROCS(0)/2, 1), maxDerivations)))

// knownKey makes the hashes in knownLogin useless outside this process.
var knownKey = rand.Text()

// logins are the logins in progress, and those that have succeeded.
type logins struct {
	slots  fairshare.Slots          // for each client address
	queues fairshare.Queues[string] // by client address
	failed rateLimit
	mu     struct {
		sync.Mutex
		known map[string]knownLogin // by user
	}
}

// knownLogin is the result of a derivation with a correct password.
type knownLogin struct {
	input [sha256.Size]byte // see hashInput
	token string
	hash  [sha256.Size]byte // of the token's secret
}

// hashInput returns a hash that identifies the input of a derivation.
func hashInput(password, salt string) [sha256.Size]byte {
	return sha256.Sum256([]byte(knownKey + salt + password))
}

// recall returns the last successful login of a user, or the zero value.
func (l *logins) recall(user string) knownLogin {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.known[user]
}

func (l *logins) remember(user string, login knownLogin) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.known == nil || len(l.mu.known) > maxKnownLogins { // some of these users have been deleted
		l.mu.known = map[string]knownLogin{}
	}
	l.mu.known[user] = login
}

// host returns the client's address without the port. All addresses of an IPv6 /64 network count as one, because a
// single machine can use any of them.
func (c *Caller) host() string {
	host, _, _ := net.SplitHostPort(c.Addr)
	host, _, _ = strings.Cut(host, "%") // ParseIP rejects the zone of a link-local address
	if ip := net.ParseIP(host); ip != nil && ip.To4() == nil {
		return ip.Mask(net.CIDRMask(64, 128)).String()
	}
	return cmp.Or(host, "unknown")
}

// compute runs a slow function once it is the turn of the client's address and a CPU is available. It returns
// errs.Overloaded if ctx ends first.
func (c *Caller) compute(ctx context.Context, f func()) error {
	return c.Access.logins.queues.InTurn(ctx, c.host(), errs.LimitLogins, func() error {
		if cpus.Acquire(ctx, 1) != nil {
			return errs.LimitLogins.Reached()
		}
		defer cpus.Release(1)
		f()
		return nil
	})
}

// derive returns the token for a password, and the hash of its secret.
func derive(user, password, salt string) (token string, hash [sha256.Size]byte) {
	return tokenWithSecret(user, stretch(password, salt))
}

// HashPassword sets the password fields in change. If the user already has this password, it reuses the current values
// so that the user's token remains valid.
func (c *Caller) HashPassword(ctx context.Context, change *kv.AuthChange, password string) error {
	if len(password) > maxPassword {
		detail := fmt.Sprintf("a password can have at most %d bytes", maxPassword)
		return &errs.Error{Err: errs.BadRequest, Detail: detail}
	}
	return c.compute(ctx, func() {
		if user, _ := c.Access.Tokens.Token(change.User); hasPassword(&user, password) {
			change.Salt = user.Salt
			change.Hash = user.Hash
			change.Bcrypt = user.Bcrypt
			return
		}
		change.Salt = rand.Text()
		_, change.Hash = derive(change.User, password, change.Salt)
		hash, _ := bcrypt.GenerateFromPassword([]byte(password), bcrypt.DefaultCost) // fails only if it is too long
		change.Bcrypt = string(hash)
	})
}

// hasPassword reports whether the user's current token is derived from the password.
func hasPassword(user *kv.Token, password string) bool {
	if user.Salt == "" {
		return false
	}
	_, hash := derive(user.Name, password, user.Salt)
	return hash == user.Hash
}

// LoginOptions holds the settings that the calling API passes to Login.
type LoginOptions struct {
	// MaxLogins limits the logins in progress. One client address can use at most half of the limit.
	MaxLogins int
	// StoreDeadline limits the wait for the other members.
	StoreDeadline Deadline
	// Convert must execute its argument with all rights. It is called at the first login of a user imported from etcd.
	Convert func(*kv.AuthChange) error
}

// Login returns the token for a user and its password. The password may also be the token itself.
//
// Login returns errs.Overloaded if too many logins are waiting, or if ctx ends while this one is waiting.
func (c *Caller) Login(ctx context.Context, user, password string, o LoginOptions) (token string, err error) {
	a := c.Access
	bearer := Caller{Access: a, Credentials: Credentials{Authorization: []string{"Bearer " + password}}}
	isToken := func() bool {
		t, err := bearer.lookupToken()
		return err == nil && t != everyone && t.Name == user
	}
	if isToken() { // this needs no majority
		return password, nil
	}
	if !a.logins.slots.Acquire(c.host(), o.MaxLogins) {
		return "", errs.LimitLogins.Reached()
	}
	defer a.logins.slots.Release(c.host())
	switch err = c.refresh(o.StoreDeadline); {
	case err != nil:
		return "", err
	case a.Root == nil && !a.Tokens.NeedsToken():
		return "", ErrNoLogin
	case isToken():
		return password, nil
	}
	if token, err = c.checkPassword(ctx, user, password, o.Convert); err == ErrWrongPassword {
		a.logins.failed.warn(a.Log, "rejected logins with a wrong user name or password",
			zap.String("last_from", c.Addr), zap.String("last_user", errs.Quote(user)))
	}
	return token, err
}

// checkPassword is the part of Login that waits for its turn.
func (c *Caller) checkPassword(ctx context.Context, name, password string, convert func(*kv.AuthChange) error) (string, error) {
	password = password[:min(len(password), maxPassword)] // older versions of etcd accepted longer ones, but ignored the rest
	user, _ := c.Access.Tokens.Token(name)
	if user.Salt == "" || user.PasswordNeverChecked(kv.Logins{NeedsToken: c.Access.Tokens.NeedsToken()}) {
		return "", ErrWrongPassword
	}

	var login knownLogin
	var correct bool
	err := c.compute(ctx, func() {
		user, _ = c.Access.Tokens.Token(name) // the password may have changed during the wait
		penalty := time.After(guessTime)
		login, correct = c.Access.logins.verify(&user, password)
		if !correct {
			<-penalty // even if the client has disconnected
		}
	})
	switch {
	case err != nil:
		return "", err
	case !correct:
		return "", ErrWrongPassword
	case !user.HasSecret(login.hash): // only etcd's hash matches
		err = convert(&kv.AuthChange{Op: kv.ConvertPassword, User: name, Salt: user.Salt, Hash: login.hash, Bcrypt: user.Bcrypt})
	}
	return c.Access.limitLogin(login.token), err
}

// verify reports whether a password is correct, and returns its token. It is slow, so it must run in Caller.compute.
func (l *logins) verify(user *kv.Token, password string) (_ knownLogin, correct bool) {
	login := knownLogin{input: hashInput(password, user.Salt)}
	if known := l.recall(user.Name); known.token != "" && user.HasSecret(known.hash) {
		if known.input == login.input {
			return known, true
		}
		return knownLogin{}, false
	}
	login.token, login.hash = derive(user.Name, password, user.Salt)
	if !user.HasSecret(login.hash) && !matchesEtcdHash(user, password) {
		return knownLogin{}, false
	}
	l.remember(user.Name, login)
	return login, true
}

// matchesEtcdHash reports whether the user was imported from etcd with this password, and has not logged in since.
func matchesEtcdHash(user *kv.Token, password string) bool {
	if user.Hash != [sha256.Size]byte{} {
		return false
	}
	if strings.Contains(password, "\x00") {
		// bcrypt also accepts NUL-separated repetitions of the password, which must not replace the real password.
		return false
	}
	return bcrypt.CompareHashAndPassword([]byte(user.Bcrypt), []byte(password)) == nil
}
