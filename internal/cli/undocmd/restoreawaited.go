package undocmd

import (
	"bytes"
	"errors"
	"sync"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/core"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/frontend"
)

// This file has the parts of pontoon restore for a cluster that was created with --await-restore.

// askIfAwaited starts to ask whether the cluster is waiting for a restore, and returns a function that waits for the
// answer. It takes a while to download and verify a backup. If another restore opens the cluster meanwhile, this one
// must fail, and not overwrite the keys that applications are already using.
func askIfAwaited(c *core.Call) func() (bool, error) {
	answer := sync.OnceValues(func() (bool, error) { return c.AwaitsRestore(c.Context()) })
	go answer()
	return answer
}

// errNeedsWholeRestore is the error for a restore of selected keys into a closed cluster.
var errNeedsWholeRestore = errors.New("the cluster is waiting for a whole restore; omit --prefix and --match, " +
	"or first open the cluster with pontoon restore --empty")

// explainWait says how long a restore will wait for old locks, and why. It prints nothing if that time has passed, or if
// the timer is stopped soon, as after a refusal. Call it right before the restore, which goes to the same member.
func explainWait(c *core.Call) *time.Timer {
	left := frontend.RestoreWait()
	if status, err := c.Status(c.Context(), 0); err == nil { // otherwise, the restore reports the cause
		left -= time.Duration(status.UptimeSeconds * float64(time.Second))
	}
	const delay = 2 * time.Second
	return time.AfterFunc(delay, func() {
		if left >= delay+time.Second {
			c.PrintErrf("waiting %.0f s: clients may still hold locks of the lost cluster, "+
				"so the new one opens no sooner than %.0f s after its member has started\n",
				(left - delay).Seconds(), frontend.RestoreWait().Seconds())
		}
	})
}

// openCluster restores the backup into a closed cluster. No client has written anything, so there is nothing to confirm.
func (r *restore) openCluster() error {
	if r.flags.dryRun {
		return r.call.Report(r.source.End,
			restoreTitle(r.source)+": the cluster is waiting for a restore, and would open with it\n")
	}
	defer explainWait(r.call).Stop()
	return r.writeAll()
}

// restoreEmpty opens a cluster without a backup. Revisions still jump, so that fencing tokens do not repeat.
func restoreEmpty(c *core.Call) error {
	empty := backupfile.AppendTrailer(nil, api.Trailer{End: true, Revision: 1})
	if _, err := c.AwaitsRestore(c.Context()); err != nil { // unlike Restore, it waits for a member
		return err
	}
	defer explainWait(c).Stop()
	done, err := c.Restore(c.Context(), bytes.NewReader(empty), &client.RestoreOptions{Awaited: true})
	if err != nil {
		return err
	}
	return c.Report(done, "the cluster is open, and empty\n")
}
