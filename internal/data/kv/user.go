package kv

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/record"
)

// etcd's users and roles are a view of tokens. A user is a token with roles. A role is stored as a token with grants
// but no secret; State.Token does not return it. Snapshots, checksums and backups therefore cover both, and
// State.Allowed remains the only place that checks rights.

// Limits on users and roles. Each user and role also counts toward MaxTokens. The limits are part of the format.
const (
	MaxRoles      = 64 // per user
	MaxRoleGrants = 512

	maxSalt   = 64 // bytes; together with maxBcrypt, it fits in the fixed part of Token.Size
	maxBcrypt = 128
)

// Root is the name of the role with all rights, and of the user that must have it while authentication is enabled.
const Root = "root"

// RolePrefix is the name prefix of the tokens that store roles.
const RolePrefix = "role:"

// AuthOp is the kind of an AuthChange.
type AuthOp uint8

// The numbers are part of the log format. Each comment lists the fields of AuthChange that are used.
const (
	AuthEnable       AuthOp = 1  // require tokens
	AuthDisable      AuthOp = 2  // accept clients without a token
	AddUser          AuthOp = 3  // User, Salt, Hash, Bcrypt
	DeleteUser       AuthOp = 4  // User
	SetPassword      AuthOp = 5  // User, Salt, Hash, Bcrypt
	ConvertPassword  AuthOp = 6  // like SetPassword, but only if the user still has this salt
	GrantRole        AuthOp = 7  // User, Role
	RevokeRole       AuthOp = 8  // User, Role
	AddRole          AuthOp = 9  // Role
	DeleteRole       AuthOp = 10 // Role; also revokes it from all users
	GrantPermission  AuthOp = 11 // Role, Grant; replaces a grant for the same keys
	RevokePermission AuthOp = 12 // Role, and the keys of Grant
)

// AuthChange changes users or roles.
type AuthChange struct {
	Op         AuthOp
	User, Role string
	Grant      Grant
	Salt       string // as in Token; the three fields are zero for a user without a password
	Hash       [32]byte
	Bcrypt     string
	// Require makes the state require tokens. A member sets it if its flags already do, so that backups record this.
	Require bool
}

func (a *AuthChange) code(c *codec.Coder) {
	codec.Number(c, &a.Op)
	for _, text := range [...]*string{&a.User, &a.Role, &a.Salt, &a.Bcrypt, &a.Grant.Prefix, &a.Grant.End} {
		c.String(text)
	}
	c.Bool(&a.Grant.Write)
	c.Bool(&a.Grant.WriteOnly)
	c.Fixed(a.Hash[:])
	c.Bool(&a.Require)
}

// codeUser codes the fields that only users and roles have.
func (t *Token) codeUser(c *codec.Coder) {
	c.Bool(&t.User)
	if !t.User {
		return
	}
	codec.List(c, &t.Roles, c.String)
	c.String(&t.Salt)
	c.String(&t.Bcrypt)
	for i := range t.Rights.Grants {
		c.String(&t.Rights.Grants[i].End)
		c.Bool(&t.Rights.Grants[i].WriteOnly)
	}
}

func checkPassword(salt, bcrypt string) error {
	if len(salt) > maxSalt || len(bcrypt) > maxBcrypt {
		return errors.New("the password hash is too long")
	}
	return nil
}

func (a *AuthChange) validate() error {
	if a == nil || a.Op < AuthEnable || a.Op > RevokePermission {
		return errors.New("the user or role change is missing or unknown")
	}

	if err := checkPassword(a.Salt, a.Bcrypt); err != nil {
		return err
	}

	appliesToAnonymous := a.Op == GrantRole || a.Op == RevokeRole || a.Op == DeleteUser
	switch {
	case a.User == AnonymousName && !appliesToAnonymous:
		return errors.New("the user name " + AnonymousName + " is reserved for clients without a token")
	case a.Op == AddUser:
		return CheckTokenName(a.User)
	case a.Op == AddRole:
		return checkName(a.Role)
	case len(a.User) > MaxName || len(a.Role) > MaxName:
		return fmt.Errorf("a name can have at most %d bytes", MaxName)
	}
	return a.Grant.validate()
}

func (g *Grant) validate() error {
	if max(len(g.Prefix), len(g.End)) > record.MaxKeySize {
		return fmt.Errorf("the keys of a grant can have at most %d bytes", record.MaxKeySize)
	}
	return nil
}

// NewRole returns the token that stores a role.
func NewRole(name string, grants []Grant) Token {
	return Token{Name: RolePrefix + name, User: true, Rights: Rights{Grants: grants}}
}

func (t *Token) isRole() bool { return strings.HasPrefix(t.Name, RolePrefix) }

// Role returns the grants of a role, which must not be modified, and whether it exists.
func (s *State) Role(name string) ([]Grant, bool) {
	t, ok := s.tokens.get(RolePrefix + name)
	return t.Rights.Grants, ok
}

// Roles returns the names of all roles, sorted.
func (s *State) Roles() (names []string) {
	s.tokens.byName.Ascend(RolePrefix, func(name string, t *token) bool {
		if t.isRole() {
			names = append(names, name[len(RolePrefix):])
		}
		return t.isRole()
	})
	return names
}

// AuthRevision returns a number that grows with each change to users or roles.
func (s *State) AuthRevision() uint64 { return s.tokens.revision }

// authGrows reports whether an OpAuth adds a user, a role or a permission.
func authGrows(c *Command) bool {
	op := c.Auth.Op
	return op == AddUser || op == AddRole || op == GrantPermission
}

// changeAuth executes an OpAuth.
func (s *State) changeAuth(c *Command, index uint64) Result {
	var why Refusal
	switch a := c.Auth; a.Op {
	case AuthEnable:
		why = s.checkEnableAuth()
	case AuthDisable:
		s.tokens.required = false
	case AddUser:
		why = s.addToken(Token{Name: a.User, User: true, Salt: a.Salt, Hash: a.Hash, Bcrypt: a.Bcrypt}, index)
	case AddRole:
		why = s.addToken(NewRole(a.Role, nil), index)
	case DeleteRole:
		why = s.deleteRole(c)
	case GrantPermission, RevokePermission:
		why = s.changeRole(a)
	default:
		why = s.changeUser(c)
	}
	if why != NotRefused {
		return s.refuse(why)
	}

	s.tokens.revision++
	if c.Auth.Require {
		s.requireTokens(c)
	} else if c.Auth.Op == AuthEnable { // all passwords become valid, as in etcd
		s.tokens.required = true
	}
	return Result{Revision: s.revision}
}

// Logins describes how a cluster authenticates. The zero value is a cluster whose state does not require tokens, but
// whose members may have a secret. It accepts the passwords that were set in Pontoon, but not those from etcd, where
// authentication must have been disabled.
type Logins struct {
	NeedsToken bool // The state requires tokens, so all passwords are accepted.
	NoSecret   bool // The members are known to have no secret.
}

// PasswordNeverChecked reports whether the user has a password that its cluster has never accepted. Such a password may
// be weak or long forgotten, so it must not become valid as a side effect of securing, restoring or exporting the data.
func (t *Token) PasswordNeverChecked(in Logins) bool {
	isFromEtcd := t.Hash == [32]byte{} // the first login adds the hash
	return t.Salt != "" && !in.NeedsToken && (isFromEtcd || in.NoSecret)
}

// DropPassword leaves a user without a password.
func (t *Token) DropPassword() {
	t.Salt = ""
	t.Hash = [32]byte{}
	t.Bcrypt = ""
}

// requireTokens makes the state require tokens as a side effect of a command. Nobody has asked to accept etcd's
// passwords, so the unchecked ones are dropped.
func (s *State) requireTokens(c *Command) {
	if c.Revised && !s.tokens.required {
		for _, t := range s.tokens.all() {
			if t.PasswordNeverChecked(Logins{}) {
				t.DropPassword()
				s.tokens.replace(t) // always fits, because the size stays the same
			}
		}
	}
	s.tokens.required = true
}

// checkEnableAuth returns the reason to refuse an AuthEnable, or NotRefused.
func (s *State) checkEnableAuth() Refusal {
	if s.tokens.required {
		return NotRefused
	}

	root, exists := s.Token(Root)
	if !exists {
		return RefusedNoUser
	}
	if !root.IsAdmin() {
		return RefusedCondition
	}
	return NotRefused
}

// replace stores a changed user or role, if there is space for it. Clones of the state share the old value's slices, so
// the caller must not modify those slices.
func (ts *tokens) replace(t token) Refusal {
	if why := ts.checkSpace(&t.Token); why != NotRefused {
		return why
	}
	ts.drop(t.Name)
	t.User = true
	ts.set(t)
	return NotRefused
}

// changeUser deletes a user, or changes its roles or its password.
func (s *State) changeUser(c *Command) Refusal {
	change := c.Auth
	revokesRoot := change.Op == RevokeRole && change.Role == Root
	if change.Op == DeleteUser || revokesRoot {
		isRequiredRoot := s.tokens.required && change.User == Root
		if isRequiredRoot || s.isLastAdmin(c.By, change.User) {
			return RefusedLastToken
		}
	}

	user, exists := s.tokens.get(change.User)
	if !exists || user.isRole() {
		return RefusedNoUser
	}
	if change.Op == DeleteUser {
		s.tokens.remove(change.User, c)
		return NotRefused
	}
	if user.hasLimits() {
		return RefusedUserQuota
	}

	i, hasRole := slices.BinarySearch(user.Roles, change.Role)
	switch change.Op {
	case GrantRole:
		if _, exists := s.Role(change.Role); !exists && change.Role != Root {
			return RefusedNoRole
		}
		if !hasRole {
			if len(user.Roles) == MaxRoles {
				return RefusedTooManyGrants
			}
			user.Roles = slices.Concat(user.Roles[:i], []string{change.Role}, user.Roles[i:])
		}
	case RevokeRole:
		if !hasRole {
			return RefusedCondition
		}
		user.Roles = slices.Concat(user.Roles[:i], user.Roles[i+1:])
	default: // SetPassword or ConvertPassword
		if change.Op == ConvertPassword && user.Salt != change.Salt {
			return RefusedCondition
		}
		user.Salt = change.Salt
		user.Hash = change.Hash
		user.Bcrypt = change.Bcrypt
		user.Previous = [32]byte{}
	}
	return s.tokens.replace(user)
}

func (s *State) deleteRole(c *Command) Refusal {
	name := c.Auth.Role
	if name == Root && s.tokens.required {
		return RefusedLastToken
	}
	if _, existed := s.tokens.drop(RolePrefix + name); !existed {
		return RefusedNoRole
	}
	for _, t := range s.tokens.all() {
		if i, ok := slices.BinarySearch(t.Roles, name); ok {
			t.Roles = slices.Concat(t.Roles[:i], t.Roles[i+1:])
			s.tokens.replace(t) // always fits, because t has become smaller
		}
	}
	return NotRefused
}

// changeRole grants or revokes a permission. The grants of a role are sorted by their first key.
func (s *State) changeRole(a *AuthChange) Refusal {
	role, exists := s.tokens.get(RolePrefix + a.Role)
	if !exists {
		return RefusedNoRole
	}

	sameKeys := func(g Grant) bool { return g.Span() == a.Grant.Span() }
	others := slices.DeleteFunc(slices.Clone(role.Rights.Grants), sameKeys)
	switch {
	case a.Op == RevokePermission && len(others) == len(role.Rights.Grants):
		return RefusedCondition
	case a.Op == GrantPermission && len(others) == MaxRoleGrants:
		return RefusedTooManyGrants
	case a.Op == GrantPermission:
		others = append(others, a.Grant)
		slices.SortStableFunc(others, func(a, b Grant) int { return cmp.Compare(a.Prefix, b.Prefix) })
	}
	role.Rights.Grants = nil // not an empty list, so that the role equals its copy from a snapshot
	if len(others) > 0 {
		role.Rights.Grants = others
	}
	return s.tokens.replace(role)
}
