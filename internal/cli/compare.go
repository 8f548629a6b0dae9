package cli

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"pontoon/api"
	"pontoon/internal/base/membership"
)

// The functions in this file add problems to member statuses. all[i] is the status of members[i], or empty if that
// member did not respond.

// compareFlags reports each flag whose value is not shared by a majority of the responding members.
func compareFlags(members []api.Member, all []api.Status) {
	hosts := map[string]bool{}
	for _, m := range members {
		hosts[membership.Host(m.PeerURLs[0])] = true
	}
	value := func(s api.Status, flag string) string {
		_, port, _ := net.SplitHostPort(s.Flags[flag]) // used only for addresses
		switch {
		case !strings.HasPrefix(flag, "listen-"):
			return s.Flags[flag]
		case port == "":
			return "not set"
		case len(hosts) < len(members): // members on one host need different ports
			return "set"
		}
		return "set to port " + port
	}

	for i, s := range all {
		for _, flag := range slices.Sorted(maps.Keys(s.Flags)) {
			known := slices.DeleteFunc(slices.Clone(all), func(o api.Status) bool {
				_, has := o.Flags[flag]
				return !has
			})
			others := slices.DeleteFunc(slices.Clone(known), func(o api.Status) bool { return value(o, flag) == value(s, flag) })
			if 2*len(others) >= len(known) {
				all[i].Problems = append(all[i].Problems, fmt.Sprintf("--%s is %s, but %s on member %d: set the same value",
					flag, value(s, flag), value(others[0], flag), others[0].ID))
			}
		}
	}
}

// findDataLimit reports the voter whose --max-data-bytes limits the others. Defaults differ slightly between similar
// machines, so differences of up to 10% are ignored until the limit is reached. A voter's limit still applies while it
// is down; such a voter is reported if no responding voter has that limit.
func findDataLimit(members []api.Member, all []api.Status) {
	i := slices.IndexFunc(all, func(s api.Status) bool {
		limit := s.Sizes.DataLimitBytes
		own := s.Sizes.MaxDataBytes
		muchLower := limit < own/10*9
		lowerAndReached := limit < own && limit < s.Sizes.DataBytes
		return limit > 0 && (muchLower || lowerAndReached)
	})
	if i < 0 {
		return
	}

	limit := all[i].Sizes.DataLimitBytes
	hasLimit := func(s api.Status) bool { return s.Sizes.MaxDataBytes == limit && s.Role != api.RoleLearner }
	for i, m := range members {
		verb := "limits"
		if all[i].ID == 0 && m.Role == api.RoleVoter && !slices.ContainsFunc(all, hasLimit) {
			verb = "probably limits"
		} else if !hasLimit(all[i]) {
			continue
		}
		all[i].Problems = append(all[i].Problems, fmt.Sprintf("--max-data-bytes of member %d %s all members to %d MiB: "+
			"restart it with a higher value or more memory", m.ID, verb, limit>>20))
	}
}
