package kv

import "time"

// SpareRevisions is the minimum number of revisions to skip after a loss of data.
const SpareRevisions = 1_000_000_000

// SkipTo returns the number up to which to skip revisions and lease IDs after a loss of data. revision
// is the latest one that is left. Clients have seen higher ones and still use them: as ETags, as
// fencing tokens, to resume watches, and to renew leases.
//
// The Unix time in microseconds is higher than any number that a cluster has reached, because no
// cluster makes a million changes per second. So the numbers remain unique even if the same data is
// restored again later. SpareRevisions covers clocks that are wrong.
//
// The result is capped at MaxRevision, so that a state can still be restored after an edited backup has pushed it to
// that revision.
func SkipTo(revision int64, now time.Time) int64 {
	return min(max(revision+SpareRevisions, now.UnixMicro()), MaxRevision)
}

// Skip returns the command that skips revisions and lease IDs up to the given value, which comes from SkipTo.
func Skip(to int64) Command {
	return Command{Op: OpBumpRevision, Revision: to, Lease: min(to, MaxSkippedLease)}
}
