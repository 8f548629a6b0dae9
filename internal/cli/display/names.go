package display

import (
	"cmp"
	"fmt"
	"slices"

	"pontoon/api"
	"pontoon/internal/base/membership"
)

// This file decides what the commands call a member. The console does the same, in members.js.

// GivenName returns membership.GivenName as one line.
func GivenName(id uint64, name string) string { return OneLine(membership.GivenName(id, name)) }

// MemberName returns a member's GivenName, or its ID if it has none.
func MemberName(id uint64, name string) string { return cmp.Or(GivenName(id, name), fmt.Sprint(id)) }

// IDColumns returns the header of the columns that identify members in a table, and a function that returns a member's
// cells. There is a column for names only if some member has one.
func IDColumns(members []api.Member) (header string, cells func(api.Member) string) {
	if !slices.ContainsFunc(members, func(m api.Member) bool { return GivenName(m.ID, m.Name) != "" }) {
		return "ID", func(m api.Member) string { return fmt.Sprint(m.ID) }
	}
	return "ID\tNAME", func(m api.Member) string {
		return fmt.Sprintf("%d\t%s", m.ID, cmp.Or(GivenName(m.ID, m.Name), "-"))
	}
}
