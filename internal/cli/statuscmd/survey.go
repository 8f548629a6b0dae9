package statuscmd

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/display"
)

// survey is the state of all members, from which pontoon status draws its conclusions. The console draws the same ones,
// in health.js.
type survey []memberState

type memberState struct {
	api.Member
	status  api.Status    // zero if the member has not responded
	failure *client.Error // why the member has not responded
	advice  []string      // about its configuration
	cutOff  bool          // see blameLinks
}

func (m memberState) up() bool { return m.failure == nil }

// hasTLSError reports whether the member is running, but has not responded because of a TLS error.
func (m memberState) hasTLSError() bool {
	return !m.up() && m.failure.Reason == api.ReasonPeerTLS
}

func (s survey) members() (all []api.Member) {
	for _, m := range s {
		all = append(all, m.Member)
	}
	return all
}

// name returns the display.MemberName of a member.
func (s survey) name(id uint64) string {
	for _, m := range s {
		if m.ID == id {
			return display.MemberName(id, m.Name)
		}
	}
	return display.MemberName(id, "")
}

// blameLinks is called if the responding member has just served a linearizable read. That proves that a majority is
// up, so the voters that have not responded may merely be cut off from that member.
func (s survey) blameLinks() {
	for i, m := range s {
		s[i].cutOff = !m.up() && m.Role == api.RoleVoter
	}
}

// cutOff returns the names of the voters that blameLinks has marked.
func (s survey) cutOff() (names []string) {
	for _, m := range s {
		if m.cutOff {
			names = append(names, s.name(m.ID))
		}
	}
	return names
}

type verdict string

const (
	healthy     verdict = "healthy"
	impaired    verdict = "impaired"
	unavailable verdict = "unavailable"
)

// verdictCodes maps each verdict to its exit code.
var verdictCodes = map[verdict]int{healthy: 0, impaired: 3, unavailable: 1}

func (s survey) verdict() verdict {
	switch {
	case s.outage() != "":
		return unavailable
	case len(s.statuses()) < len(s), len(s.withProblems()) > 0:
		return impaired
	}
	return healthy
}

// reason explains the verdict.
func (s survey) reason() string {
	if outage := s.outage(); outage != "" {
		return outage
	}
	if names := s.cutOff(); len(names) > 0 {
		return "the cluster has a majority, but the responding member cannot reach member " +
			strings.Join(names, " or member ") + "; check the network"
	}

	text := fmt.Sprintf("%s; member %s is the leader", countUp(len(s.statuses()), len(s), "member"), s.name(s.leader().ID))
	switch names := s.withProblems(); {
	case len(names) == 1:
		text += "; member " + names[0] + " has a problem"
	case len(names) > 1:
		text += "; members " + strings.Join(names, ", ") + " have problems"
	}
	return text
}

// outage returns why the cluster does not work, or "" if it does. A leader's own view is not enough: the leader takes a
// moment to notice that it has lost its majority. So the voters must respond, and confirm that they follow it, unless a
// read has proved that; see blameLinks.
func (s survey) outage() string {
	leader := s.leader()
	var up, following, serving int
	for _, m := range s {
		if !m.up() {
			continue
		}
		follows := m.status.Leader == leader.ID
		if follows && !m.status.Unavailable && !m.status.Diverged {
			serving++
		}
		if m.Role == api.RoleVoter {
			up++
			if follows {
				following++
			}
		}
	}

	quorum := s.voters()/2 + 1
	switch {
	case slices.ContainsFunc(s.statuses(), func(status api.Status) bool { return status.AwaitingRestore }):
		return "the cluster is waiting for a restore; run pontoon restore with a backup or, if there is none, pontoon restore --empty"
	case s.voters() == 0:
		return "the responding member has not joined a cluster yet"
	case s.commitStalled() && len(s.cutOff()) > 0:
		return "the cluster has a leader, but cannot commit writes; check the disks and the network"
	case len(s.cutOff()) > 0:
		return ""
	case up < quorum:
		return countUp(up, s.voters(), "voter") + ", which is not a majority; " +
			"start the others, or check the network; if they are lost, see pontoon recover --help"
	case leader.ID == 0, following < quorum:
		return "no leader has a majority; check the network between the members"
	case leader.CommitStalled:
		return "member " + s.name(leader.ID) + " is the leader, but cannot commit writes; check the disks and the network"
	case serving == 0:
		return "no member is serving clients"
	}
	return ""
}

// commitStalled reports whether commits have stalled. Without the leader's status, it uses the followers' statuses.
func (s survey) commitStalled() bool {
	if leader := s.leader(); leader.ID != 0 {
		return leader.CommitStalled
	}
	return slices.ContainsFunc(s.statuses(), func(status api.Status) bool { return status.CommitStalled })
}

// countUp returns a text such as "2 of 3 members are up".
func countUp(up, all int, noun string) string {
	verb := "are"
	if up == 1 || all == 1 {
		verb = "is"
	}
	return fmt.Sprintf("%d of %d %s %s up", up, all, english.PluralWord(all, noun, ""), verb)
}

// statuses returns the status of each member that has responded.
func (s survey) statuses() (all []api.Status) {
	for _, m := range s {
		if m.up() {
			all = append(all, m.status)
		}
	}
	return all
}

// leader returns the status of the leader, or the zero value. A former leader may not have noticed its successor yet,
// so the highest term wins.
func (s survey) leader() (leader api.Status) {
	for _, status := range s.statuses() {
		if status.Role == api.RoleLeader && status.Term >= leader.Term {
			leader = status
		}
	}
	return leader
}

func (s survey) voters() (n int) {
	for _, m := range s {
		if m.Role == api.RoleVoter {
			n++
		}
	}
	return n
}

// withProblems returns the names of the members that report problems. While a member is unreachable because of a TLS
// error, TLS errors that the others report are ignored, because the unreachable member is probably at fault.
func (s survey) withProblems() (names []string) {
	isExplained := slices.ContainsFunc(s, memberState.hasTLSError)
	for _, status := range s.statuses() {
		own := len(status.Problems)
		if isExplained {
			own -= status.PeerTLSProblems
		}
		if own > 0 {
			names = append(names, s.name(status.ID))
		}
	}
	return names
}

// mostAdvanced returns the status of the member that has applied the most entries, ignoring members whose data is
// wrong. The history is replicated, so that member knows best how far back undo reaches.
func (s survey) mostAdvanced() api.Status {
	var best api.Status
	for _, status := range s.statuses() {
		if !status.Diverged && status.AppliedIndex >= best.AppliedIndex {
			best = status
		}
	}
	return best
}

// backups returns the state of the backups of each member that has responded and has them turned on.
func (s survey) backups() (all []api.BackupStatus) {
	for _, status := range s.statuses() {
		if status.Backups != nil {
			all = append(all, *status.Backups)
		}
	}
	return all
}

// latestBackup returns the newest backup of any member, or the zero value.
func (s survey) latestBackup() (latest api.Backup) {
	for _, b := range s.backups() {
		if b.Latest.Time.After(latest.Time) {
			latest = b.Latest
		}
	}
	return latest
}

// oldestBackupForUndo returns the time of the oldest backup that any member can read, or the zero value.
func (s survey) oldestBackupForUndo() (oldest time.Time) {
	for _, b := range s.backups() {
		if b.Oldest.IsZero() || b.Encrypted {
			continue
		}
		if oldest.IsZero() || b.Oldest.Before(oldest) {
			oldest = b.Oldest
		}
	}
	return oldest
}
