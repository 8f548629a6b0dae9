package restore

import (
	"slices"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/importer"
)

// Reasons why the tokens of a backup cannot be restored.
const (
	needClientPort = "some of them are not users or roles, so they need the client port (PONTOON_LISTEN_CLIENT)"
	needSecret     = "none of them has all rights, no TTL and no quota, so the members must have --secret-file"
)

// tokenSet collects the tokens of a backup until its keys have been written.
type tokenSet struct {
	client  *access.Caller
	reserve func(bytes int) error
	options Options

	saved  []kv.SavedToken // the tokens to restore
	bytes  int             // of all tokens in the backup
	result api.RestoredTokens
}

func newTokenSet(t importer.Target, o Options) *tokenSet {
	return &tokenSet{
		client:  &t.Request.Caller,
		reserve: t.Reserve,
		options: o,
		result:  api.RestoredTokens{Names: []string{}}, // never null in JSON
	}
}

// decodeToken decodes the token in l, and counts its memory as part of the request in the meantime.
func decodeToken(lines *backupfile.Reader, l *backupfile.Line, reserve func(bytes int) error) (kv.SavedToken, error) {
	most := 16 * len(l.Value) // a grant of a few bytes needs 48 bytes once decoded
	if err := reserve(most); err != nil {
		return kv.SavedToken{}, err
	}
	t, err := lines.DecodeToken(l)
	if err != nil {
		return t, err
	}
	return t, reserve(-most)
}

// add keeps the token of a line, or records why it is omitted.
func (s *tokenSet) add(t *kv.SavedToken, l *backupfile.Line) error {
	if s.options.Tokens == WithoutTokens || t.IsRevocation() {
		return nil
	}

	s.bytes += len(l.Value)
	if s.bytes > kv.MaxSavedTokenBytes {
		return errs.ExceedsMemory
	}
	if err := s.reserve(importer.LineBytes + int(t.Size()) + len(t.Principal)); err != nil {
		return err
	}

	if reason := s.reasonToOmit(t, l); reason != "" {
		s.result.Omitted = append(s.result.Omitted, api.OmittedToken{Name: t.Name, Reason: reason})
		return nil
	}
	s.saved = append(s.saved, *t)
	s.result.Names = append(s.result.Names, t.Name)
	return nil
}

// reasonToOmit returns why a token must not be restored, or "". Only a client that may list the tokens learns which
// ones exist.
func (s *tokenSet) reasonToOmit(t *kv.SavedToken, l *backupfile.Line) string {
	_, exists := s.client.Access.Tokens.Token(t.Name)
	switch {
	case l.Expired:
		return "the token has expired"
	case exists && s.client.Token.Rights.Tokens:
		return "the name is in use"
	case !s.options.Import.AllowAnonymous && s.givesEveryoneControl(t):
		return "everyone would get this token's rights; " +
			"to accept this, add --tokens and --allow-anonymous (tokens=true and allow_anonymous=true)"
	}
	return ""
}

// givesEveryoneControl reports whether a token would let everyone write all keys, or manage the members or the tokens,
// in a cluster that requires authentication. A backup from a migration to TLS contains such a token.
func (s *tokenSet) givesEveryoneControl(t *kv.SavedToken) bool {
	if t.Name != kv.AnonymousName {
		return false
	}
	who := s.client.Access
	isSecured := who.AlwaysAuthenticates() || who.Tokens.NeedsToken()
	hasWideRights := t.Rights.Allows(record.Span{}, kv.Writing) || t.Rights.Cluster || t.Rights.Tokens
	hasRole := len(t.Roles) > 0 // Rights does not include the grants of roles
	return isSecured && (hasWideRights || hasRole)
}

// dropUncheckedPasswords keeps this cluster from accepting passwords that the backup's cluster never did. It must
// follow the entries, because only they show whether that cluster had a secret: they are then protected.
func (s *tokenSet) dropUncheckedPasswords(protected bool) {
	who := s.client.Access
	if who.Root == nil && !who.Tokens.NeedsToken() { // users cannot log in
		return
	}
	for i := range s.saved {
		t := &s.saved[i]
		if t.PasswordNeverChecked(kv.Logins{NeedsToken: !t.Disabled, NoSecret: !protected}) {
			t.DropPassword()
			s.result.NoPassword = append(s.result.NoPassword, t.Name)
		}
	}
}

// needsClientPort reports whether Options.OnlyUsers forbids the tokens.
func (s *tokenSet) needsClientPort() bool {
	return s.options.OnlyUsers && slices.ContainsFunc(s.saved, func(t kv.SavedToken) bool { return !t.User })
}

// report returns what the client learns about the tokens, or nil if there were none.
func (s *tokenSet) report() *api.RestoredTokens {
	if len(s.saved) == 0 && len(s.result.Omitted) == 0 {
		return nil
	}
	return &s.result
}
