package etcdsnap

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/kv"
)

// Grant converts an etcd permission. A range that matches a prefix exactly becomes a prefix grant.
func Grant(p *authpb.Permission) kv.Grant {
	g := kv.Grant{
		Prefix:    string(p.Key),
		End:       string(p.RangeEnd),
		Write:     p.PermType != authpb.Permission_READ,
		WriteOnly: p.PermType == authpb.Permission_WRITE,
	}
	switch {
	case g.End == "":
		g.End = kv.SingleKey(g.Prefix).End
	case g.Prefix == "\x00" && g.End == kv.NoEnd: // all keys
		g.Prefix = ""
		g.End = ""
	case g.Span() == kv.Prefix(g.Prefix):
		g.End = ""
	}
	return g
}

// Permission is the inverse of Grant.
func Permission(g kv.Grant) *authpb.Permission {
	span := g.Span()
	p := &authpb.Permission{ // etcd writes a missing bound as "\x00"
		Key:      []byte(max(span.Start, "\x00")),
		RangeEnd: []byte(max(span.End, kv.NoEnd)),
	}
	if span == kv.SingleKey(g.Prefix) {
		p.RangeEnd = nil
	}
	if g.WriteOnly {
		p.PermType = authpb.Permission_WRITE
	} else if g.Write {
		p.PermType = authpb.Permission_READWRITE
	}
	return p
}

// readUsers adds the users and roles, and enables authentication if it was enabled.
func readUsers(tx *bbolt.Tx, loader *kv.Loader, limits Limits) error {
	if b := tx.Bucket(authBucket); b != nil && bytes.Equal(b.Get(authEnabled), []byte{1}) {
		if limits.NoUsers {
			return errors.New("the snapshot has authentication enabled, but --insecure accepts clients without a password; " +
				"remove the flag, or run etcdctl auth disable and create a new snapshot")
		}
		loader.EnableAuth()
	}

	read := func(bucket []byte, decode func([]byte) (kv.Token, error)) error {
		return forEach(tx, bucket, func(name, value []byte) error {
			t, err := decode(value)
			if err == nil {
				err = loader.AddUser(t)
			}
			if err != nil {
				return fmt.Errorf("user or role %.100q: %w; change or delete it, and create a new snapshot", name, err)
			}
			return nil
		})
	}
	return errors.Join(read(roleBucket, decodeRole), read(userBucket, decodeUser))
}

func decodeRole(value []byte) (kv.Token, error) {
	var role authpb.Role
	err := proto.Unmarshal(value, &role)
	var grants []kv.Grant
	for _, p := range role.KeyPermission {
		grants = append(grants, Grant(p))
	}
	return kv.NewRole(string(role.Name), grants), err
}

// decodeUser keeps the hash of the password, but derives no secret from it: anyone who has a copy of the snapshot could
// then log in. The salt need not be secret, and must be the same on all members.
func decodeUser(value []byte) (kv.Token, error) {
	var user authpb.User
	err := proto.Unmarshal(value, &user)
	t := kv.Token{Name: string(user.Name), User: true, Roles: slices.Sorted(slices.Values(user.Roles))}
	if len(user.Password) > 0 && !user.GetOptions().GetNoPassword() {
		salt := sha256.Sum256(user.Password)
		t.Salt = string(salt[:16])
		t.Bcrypt = string(user.Password)
	}
	if t.Name == kv.AnonymousName || strings.HasPrefix(t.Name, kv.RolePrefix) {
		err = errors.New("the name is reserved")
	}
	return t, err
}

// addUsers adds the users and roles, if there are any. etcd's format cannot represent other tokens. etcd can require
// passwords only if the user root has the role root.
func (w *writer) addUsers(s *kv.State) {
	if s.AuthRevision() == 0 {
		return
	}

	if root, _ := s.Token(kv.Root); s.NeedsToken() && slices.Contains(root.Roles, kv.Root) {
		w.add(authEnabled, []byte{1})
	}
	w.endBucket(authBucket)

	for _, name := range s.Roles() {
		role := &authpb.Role{Name: []byte(name)}
		grants, _ := s.Role(name)
		for _, g := range grants {
			role.KeyPermission = append(role.KeyPermission, Permission(g))
		}
		w.addMessage(role.Name, role)
	}
	w.endBucket(roleBucket)

	for _, t := range s.Tokens() {
		if t.User && t.Name != kv.AnonymousName {
			w.addMessage([]byte(t.Name), &authpb.User{
				Name:     []byte(t.Name),
				Password: []byte(t.Bcrypt),
				Roles:    t.Roles,
				Options:  &authpb.UserAddOptions{NoPassword: t.Bcrypt == ""},
			})
		}
	}
	w.endBucket(userBucket)
}
