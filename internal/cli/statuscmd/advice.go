package statuscmd

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"pontoon/api"
	"pontoon/internal/base/config"
	"pontoon/internal/base/flagname"
	"pontoon/internal/base/identity"
	"pontoon/internal/base/membership"
	"pontoon/internal/cli/display"
)

// This file finds what an operator may want to change, mostly in the configuration. Advice never affects the verdict.

// advice returns the advice that is not about a particular member.
func (s survey) advice() (all []string) {
	if slices.ContainsFunc(s, memberState.hasTLSError) {
		all = append(all, "a member that shows a TLS error is probably running, so check it before you replace it; "+
			identity.PeerTLSHint)
	}
	someAreDown := slices.ContainsFunc(s, func(m memberState) bool { return !m.up() && !m.hasTLSError() })
	if someAreDown && s.outage() == "" && len(s.cutOff()) == 0 { // otherwise, the verdict names the next step
		all = append(all, "start each member that is not responding, or check the network; "+
			`if a member's disk is lost, see "Replace a lost machine" in docs/emergencies.md`)
	}
	for _, advice := range []string{s.backupAdvice(), s.historyAdvice(), s.upgradeAdvice()} {
		if advice != "" {
			all = append(all, advice)
		}
	}
	if n := s.voters(); n > 0 && n%2 == 0 {
		all = append(all, fmt.Sprintf("%d voters tolerate no more failures than %d: add or remove one", n, n-1))
	}
	return all
}

func (s survey) backupAdvice() string {
	isElsewhere := func(b api.BackupStatus) bool { return !b.Local }
	switch {
	case len(s.statuses()) < len(s): // a member that is down may be the one with the right settings
		return ""
	case slices.ContainsFunc(s.backups(), isElsewhere):
		return ""
	case len(s.backups()) > 0:
		return "backups are only on the same disks as the data: " +
			"set PONTOON_BACKUP_DIR to another disk or to s3://BUCKET/PREFIX"
	}
	return "backups are off, so undo reaches no further than the history: set PONTOON_BACKUP_DIR to a directory"
}

func (s survey) historyAdvice() string {
	for _, status := range s.statuses() {
		switch status.History.ShortenedBy {
		case api.DiskLow:
			return "the history was shortened for lack of disk space: to keep more, free some space or enlarge the volumes"
		case api.MemoryLow:
			return "the history was shortened for lack of memory: to keep more, add memory, raise " +
				s.flag(status.ID, "max-data-bytes") + " if it is set, and restart the members"
		}
	}
	return ""
}

// flag returns the setting that a member accepts for one of Pontoon's flags. Only a member with etcd's settings has a
// given name.
func (s survey) flag(id uint64, name string) string {
	if s.name(id) == display.MemberName(id, "") {
		return flagname.Pontoon.Flag(name)
	}
	return flagname.Etcd.Flag(name)
}

// adviseEachMember adds the advice that follows from a member's own status: its peer port bypasses authentication, it
// has no room for updates of its data or for all of its backups, or its extra backups are paused.
func (s survey) adviseEachMember() {
	for i, m := range s {
		if m.status.PeerPortUnprotected {
			s[i].advice = append(s[i].advice, config.PeerPortAdvice)
		}
		if sizes := m.status.Sizes; sizes.VolumeLimitBytes > 0 && sizes.DataBytes > sizes.VolumeLimitBytes {
			s[i].advice = append(s[i].advice, "the volume is too small for the data and "+
				s.flag(m.ID, "disk-reserve")+", so writes may stop: enlarge it")
		}
		if b := m.status.Backups; b != nil && b.Shortened {
			s[i].advice = append(s[i].advice, "backups were deleted or skipped for lack of disk space: "+
				"free some space, or set PONTOON_BACKUP_DIR to another disk")
		}
		if b := m.status.Backups; b != nil && b.ExtraPaused != "" {
			s[i].advice = append(s[i].advice, "extra backups are paused, because "+display.OneLine(b.ExtraPaused))
		}
	}
}

// upgradeAdvice returns the members' own advice about an unfinished upgrade. There is none between builds of the same
// level, so it also compares the builds.
func (s survey) upgradeAdvice() string {
	builds := map[string][]string{} // the names of the members that run each build
	for _, status := range s.statuses() {
		if status.Upgrade != "" {
			return display.OneLine(status.Upgrade)
		}
		build := status.Version
		if status.Commit != "" && status.Commit != "unknown" {
			build += " from commit " + status.Commit
		}
		builds[build] = append(builds[build], s.name(status.ID))
	}
	if len(builds) < 2 {
		return ""
	}

	var parts []string
	for _, build := range slices.Sorted(maps.Keys(builds)) {
		parts = append(parts, build+" on member "+strings.Join(builds[build], ", "))
	}
	return "the members run different builds (" + strings.Join(parts, "; ") + "): finish the upgrade"
}

// compareFlags adds advice for each flag whose value is not shared by a majority of the responding members.
func (s survey) compareFlags() {
	hosts := map[string]bool{}
	for _, m := range s {
		hosts[membership.Host(m.PeerURLs[0])] = true
	}
	value := func(status api.Status, flag string) string {
		_, port, _ := net.SplitHostPort(status.Flags[flag]) // used only for addresses
		switch {
		case !strings.HasPrefix(flag, "listen-"):
			return status.Flags[flag]
		case port == "":
			return config.NotSet
		case len(hosts) < len(s): // members on one host need different ports
			return "set"
		}
		return "set to port " + port
	}

	for i, m := range s {
		for _, flag := range slices.Sorted(maps.Keys(m.status.Flags)) {
			if flag == config.MaxLevelFlag { // upgradeAdvice covers it
				continue
			}
			own := value(m.status, flag)
			known := slices.DeleteFunc(s.statuses(), func(o api.Status) bool {
				_, has := o.Flags[flag]
				return !has
			})
			others := slices.DeleteFunc(slices.Clone(known), func(o api.Status) bool { return value(o, flag) == own })
			if 2*len(others) >= len(known) {
				s[i].advice = append(s[i].advice, fmt.Sprintf("%s is %s, but %s on member %s: set the same value",
					s.flag(m.ID, flag), own, value(others[0], flag), s.name(others[0].ID)))
			}
		}
	}
}

// findDataLimit adds advice for the voter whose --max-data-bytes limits the others. Defaults differ slightly between
// similar machines, so differences of up to 10% are ignored until the limit is reached. A voter's limit still applies
// while it is down; such a voter is reported if no responding voter has that limit.
func (s survey) findDataLimit() {
	all := s.statuses()
	i := slices.IndexFunc(all, func(status api.Status) bool {
		limit := status.Sizes.DataLimitBytes
		own := status.Sizes.MaxDataBytes
		muchLower := limit < own/10*9
		lowerAndReached := limit < own && limit < status.Sizes.DataBytes
		return limit > 0 && (muchLower || lowerAndReached)
	})
	if i < 0 {
		return
	}

	limit := all[i].Sizes.DataLimitBytes
	hasLimit := func(status api.Status) bool {
		return status.Sizes.MaxDataBytes == limit && status.Role != api.RoleLearner
	}
	for i, m := range s {
		verb := "limits"
		if !m.up() && m.Role == api.RoleVoter && !slices.ContainsFunc(all, hasLimit) {
			verb = "probably limits"
		} else if !hasLimit(m.status) {
			continue
		}
		s[i].advice = append(s[i].advice, fmt.Sprintf("%s of member %s %s all members to %d MiB: "+
			"restart it with a higher value or more memory",
			s.flag(m.ID, "max-data-bytes"), s.name(m.ID), verb, limit>>20))
	}
}
