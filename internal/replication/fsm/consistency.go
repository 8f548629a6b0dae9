package fsm

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/storage"
)

// Package consistency decides which replica is correct, and this file carries it out. A member whose data has diverged
// serves no clients, writes and sends no snapshots, and transfers leadership. It still votes and stores the log, so the
// cluster does not lose its quorum.

// The pause between two scrubs is at least scrubPause, and scrubRatio times as long as the last scrub took. A million
// small keys are read once in one to two minutes.
const (
	scrubPause = time.Second
	scrubRatio = 200
)

// applyChecksum applies a checkpoint, or a member's checksum report for a checkpoint.
func (f *FSM) applyChecksum(index uint64, c kv.Checksum) {
	if !c.Checkpoint {
		f.skip(index)
		f.applyComparison(f.checker.AddReport(c, f.members))
		return
	}
	f.Data.Lock()
	sum, comparable := f.Data.State.Checkpoint(index)
	f.Data.Unlock()
	own := consistency.Checkpoint{Index: index, Checksum: sum, Comparable: comparable}
	f.applyComparison(f.checker.Checkpoint(c, own, f.members))
}

// applyComparison acts on the result of a comparison.
func (f *FSM) applyComparison(v consistency.Comparison) {
	for _, id := range v.Minority {
		f.Log.Error(fmt.Sprintf("the data of member %d differs from the majority's; it stops serving clients; restart it, "+
			"and replace it if this happens again (%s, then add a new one)", id, f.Config.RemoveCommand(id)),
			zap.Uint64("differs", id), zap.Uint64("at_entry", v.About.Index))
	}
	if v.Status == f.Shared.Consistency() {
		return
	}
	switch v.Status {
	case consistency.Diverged:
		f.markDiverged(fmt.Sprintf("at entry %d, a majority of the voters has checksum %016x, this member %016x",
			v.About.Index, v.Majority, v.About.Checksum))
	case consistency.Suspect:
		f.publishConsistency()
		f.Log.Warn("members disagree about the data: "+
			"reads and writes on this member wait until a majority of the voters agrees",
			zap.Uint64("at_entry", v.About.Index), zap.Any("checksums", v.Reports))
	case consistency.Consistent:
		f.endDisagreement(nil)
		f.Log.Warn("a majority of the voters confirmed this member's data: serving clients again",
			zap.Uint64("at_entry", v.About.Index))
	}
}

// publishConsistency publishes the checker's status, without waiting for the end of the commit.
func (f *FSM) publishConsistency() {
	f.status.Consistency = f.checker.Summary(f.Config.ID)
	f.publishStatus()
}

// endDisagreement is called when the data is no longer suspect. Waiting requests continue, and the writes that were
// applied in the meantime return err.
func (f *FSM) endDisagreement(err error) {
	f.publishConsistency()
	for _, reply := range f.heldReplies {
		reply(err)
	}
	f.heldReplies = nil
	f.Shared.SignalChanges()
}

// markDiverged stops serving clients until the data is replaced by a snapshot or a restart.
func (f *FSM) markDiverged(why string) {
	if f.Shared.Consistency() == consistency.Diverged {
		return
	}
	f.checker.Diverge()
	f.endDisagreement(errs.CommitTimeout) // the results of the writes are not known here
	f.Shared.Watches.Discard()
	f.Log.Error(fmt.Sprintf("the data of this member is wrong: %s. It no longer serves clients, but still votes and stores "+
		"the log. Restart it: it then rebuilds its data from the last good snapshot and the log. If this happens again, check "+
		"the machine's memory and replace the member (%s, then add a new one with an empty data directory)",
		why, f.Config.RemoveCommand(f.Config.ID)))
}

// MarkBroken handles a snapshot from Broken. It ignores the snapshot if one from a leader has replaced the damaged data
// in the meantime.
func (f *FSM) MarkBroken(s Snapshot) {
	if s.Header.Index >= f.loaded {
		f.markDiverged(s.Err.Error())
	}
}

// resetConsistency starts to compare the data of an installed snapshot.
func (f *FSM) resetConsistency(index uint64) {
	if f.Shared.Consistency() != consistency.Consistent {
		f.Shared.Watches.Discard() // changes of the old data may be wrong
		f.Log.Warn("installed another member's data: serving clients again", zap.Uint64("index", index))
	}
	f.checker = consistency.Checker{}
	f.endDisagreement(errs.CommitTimeout)
}

// Scrub repeatedly reads all data in memory until ctx ends, to detect flipped bits. Writing a snapshot verifies the
// data, so Scrub writes one and discards it.
func (f *FSM) Scrub(ctx context.Context) {
	pause := scrubPause
	for wait.Sleep(ctx, pause) == nil {
		start := time.Now()
		state := f.Data.Clone()
		index := state.Applied()
		err := kv.WriteSnapshot(discardUntilDone{ctx}, nil, state)
		if err != nil && ctx.Err() == nil {
			f.reportBroken(Snapshot{Header: storage.SnapshotHeader{Index: index}, Err: err})
		}
		pause = max(scrubPause, scrubRatio*time.Since(start))
	}
}

// reportBroken sends a snapshot to Broken, unless another one is waiting there. If that snapshot turns out to be of
// data that has since been replaced, the next scrub finds the damage again.
func (f *FSM) reportBroken(s Snapshot) {
	select {
	case f.Broken <- s:
	default:
	}
}

// discardUntilDone is like io.Discard, but fails when its context has ended.
type discardUntilDone struct{ ctx context.Context }

func (w discardUntilDone) Write(p []byte) (int, error) {
	if err := w.ctx.Err(); err != nil {
		return 0, err
	}
	return len(p), nil
}
