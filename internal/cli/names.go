package cli

import (
	"cmp"
	"fmt"
	"slices"

	"pontoon/api"
	"pontoon/internal/base/membership"
)

// This file decides what the commands call a member. The console does the same, in members.js.

// givenName returns membership.GivenName as one line.
func givenName(id uint64, name string) string { return oneLine(membership.GivenName(id, name)) }

// displayName returns a member's givenName, or its ID if it has none.
func displayName(id uint64, name string) string { return cmp.Or(givenName(id, name), fmt.Sprint(id)) }

// idColumns returns the header of the columns that identify members in a table, and a function that returns a member's
// cells. There is a column for names only if some member has one.
func idColumns(members []api.Member) (header string, cells func(api.Member) string) {
	if !slices.ContainsFunc(members, func(m api.Member) bool { return givenName(m.ID, m.Name) != "" }) {
		return "ID", func(m api.Member) string { return fmt.Sprint(m.ID) }
	}
	return "ID\tNAME", func(m api.Member) string {
		return fmt.Sprintf("%d\t%s", m.ID, cmp.Or(givenName(m.ID, m.Name), "-"))
	}
}
