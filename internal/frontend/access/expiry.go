package access

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"strconv"
	"strings"
	"time"

	"pontoon/internal/data/kv"
)

// A login that expires must not contain the user's secret, which is valid until the password changes. It has the form
// EXPIRY.MASKED instead, where EXPIRY is in Unix milliseconds, and MASKED is the secret XOR an HMAC of EXPIRY. The key
// of the HMAC is the secret's hash, which every member has, so no member needs to remember the login.
//
// A client cannot change EXPIRY, because it does not know the key. A backup contains the key, but not the secret, so it
// is not enough to log in.

// limitLogin returns the token to give to a user who has logged in. token is the one that its password derives.
func (a *Access) limitLogin(token string) string {
	if a.LoginTTL == 0 {
		return token
	}
	_, secret := parseToken(token)
	expiry := strconv.FormatInt(time.Now().Add(a.LoginTTL).UnixMilli(), 10)
	return strings.TrimSuffix(token, secret) + expiry + "." + mask(secret, sha256.Sum256([]byte(secret)), expiry)
}

// mask masks or unmasks a secret in hexadecimal. It returns an empty string if the secret is malformed.
func mask(secret string, key [sha256.Size]byte, expiry string) string {
	bytes, err := hex.DecodeString(secret)
	if err != nil || len(bytes) != sha256.Size {
		return ""
	}
	mac := hmac.New(sha256.New, key[:])
	mac.Write([]byte(expiry))
	subtle.XORBytes(bytes, bytes, mac.Sum(nil))
	return hex.EncodeToString(bytes)
}

// openSecret returns the hash of a secret that a client has presented for t. expiry is zero unless the secret is masked.
func openSecret(t *kv.Token, secret string) (hash [sha256.Size]byte, expiry time.Time) {
	if text, masked, ok := strings.Cut(secret, "."); ok {
		secret = mask(masked, t.Hash, text)
		millis, _ := strconv.ParseInt(text, 10, 64) // after an error, the secret is wrong too
		expiry = time.UnixMilli(millis)
	}
	return sha256.Sum256([]byte(secret)), expiry
}

// acceptsSecret reports whether a secret identifies the client as t.
func (c *Caller) acceptsSecret(t *kv.Token, secret string) bool {
	hash, expiry := openSecret(t, secret)
	return t.HasSecret(hash) && (c.beganInTime(t, expiry) || c.MayHaveExpired)
}

// beganInTime reports whether the call began before its login expired. expiry comes from openSecret.
func (c *Caller) beganInTime(t *kv.Token, expiry time.Time) bool {
	if expiry.IsZero() {
		isLogin := t.Salt != ""
		return !isLogin || c.Access.LoginTTL == 0
	}
	return c.began().Before(expiry)
}

// CheckLogin returns ErrUnknownToken if Authorize has succeeded only because of MayHaveExpired.
func (c *Caller) CheckLogin() error {
	if c.HasAllRights() || len(c.Authorization) == 0 {
		return nil
	}
	_, secret := parseToken(c.bearerToken())
	_, expiry := openSecret(c.Token, secret)
	if c.beganInTime(c.Token, expiry) {
		return nil
	}
	return ErrUnknownToken
}

// began returns Began, or the current time if Began is zero.
func (c *Caller) began() time.Time { return cmp.Or(c.Began, time.Now()) }
