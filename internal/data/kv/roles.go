package kv

import (
	"slices"
	"sort"

	"pontoon/internal/data/record"
)

// roleGrants holds the grants of a role in a form that can be searched. Each request and each message of a watch checks
// rights, so a check must not depend on the number of grants. A roleGrants is created when its role is stored, and
// never changes, so the Rights of all users can share it.
type roleGrants struct {
	grants             []Grant
	readable, writable []record.Span // ascending and disjoint
	hasWrite           bool          // even if that grant covers no keys
}

func newRoleGrants(grants []Grant) *roleGrants {
	r := Rights{Grants: grants}
	return &roleGrants{grants: grants, readable: r.spans(Reading), writable: r.spans(Writing), hasWrite: r.CanWrite()}
}

// grantEnd is like Rights.grantEnd.
func (r *roleGrants) grantEnd(key string, access Access) (end string, ok bool) {
	spans := r.readable
	if access == Writing {
		spans = r.writable
	}
	i := sort.Search(len(spans), func(i int) bool { return spans[i].Start > key }) - 1
	if i < 0 || !spans[i].Contains(key) {
		return "", false
	}
	return spans[i].End, true
}

// rolesOf returns the grants of each role of a stored user. Readers may call it concurrently.
func (ts *tokens) rolesOf(user *Token) []*roleGrants {
	if roles, ok := ts.userRoles.Load(user.Name); ok {
		return roles.([]*roleGrants)
	}
	roles := make([]*roleGrants, 0, len(user.Roles))
	for _, name := range user.Roles {
		if role, ok := ts.get(RolePrefix + name); ok {
			roles = append(roles, role.searchable)
		}
	}
	ts.userRoles.Store(user.Name, roles)
	return roles
}

// AllGrants returns Grants, followed by those of the user's roles. The caller must not modify them.
func (r *Rights) AllGrants() []Grant {
	all := slices.Clip(r.Grants)
	for _, role := range r.roles {
		all = append(all, role.grants...)
	}
	return all
}
