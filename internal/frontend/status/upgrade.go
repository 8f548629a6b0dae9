package status

import (
	"cmp"
	"fmt"
	"strings"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
)

// UpgradeAdvice says which members hold the feature level back, and why. It is empty if no upgrade is unfinished, and
// in a new cluster whose members have not all started yet.
func (r *Reporter) UpgradeAdvice() string {
	table := r.table()
	newest := membership.Level
	for _, m := range table.Members {
		newest = max(newest, m.Level)
	}
	if table.ClusterLevel == 0 || table.ClusterLevel >= newest {
		return ""
	}

	var reasons []string
	for _, m := range table.Members {
		if m.Level < newest {
			name := cmp.Or(membership.GivenName(m.ID, m.Name), fmt.Sprint(m.ID))
			reasons = append(reasons, "member "+name+" "+r.whyBehind(m))
		}
	}
	return fmt.Sprintf("the upgrade from feature level %d to %d is unfinished: %s",
		table.Level(), newest, strings.Join(reasons, "; "))
}

// whyBehind explains why a member has not announced the newest level. The member table has only the lower of what its
// build supports and what its settings allow, so the reason comes from the latest poll.
func (r *Reporter) whyBehind(m membership.Member) string {
	var polled report
	if voters := r.voters.Load(); voters != nil {
		polled = (*voters)[m.ID]
	}
	responds := !polled.at.IsZero() && !polled.silent
	maxLevel, hasFlag := polled.Flags[config.MaxLevelFlag]
	switch {
	case hasFlag && maxLevel != config.NotSet:
		return "has PONTOON_MAX_LEVEL=" + maxLevel + ", so remove that setting and restart it"
	case m.Level == 0:
		return "has never started, so start it or remove it"
	case responds:
		return "runs an earlier build, so upgrade it"
	}
	return "last started with an earlier build or with PONTOON_MAX_LEVEL, so start it with the new build alone, or remove it"
}
