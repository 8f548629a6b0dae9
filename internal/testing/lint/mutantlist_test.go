//go:build mutants

package lint

// mutants is a sample of the bugs that would do the most harm. It is not meant to grow with each fix.
var mutants = []mutant{
	// Durability.
	{
		name: "a follower acknowledges entries before they are synced", file: "internal/replication/consensus/writes.go",
		before: "case w == nil:",
		after:  "case w == nil || m.GetType() == raftpb.MsgAppResp && m.GetTo() != r.Config.ID:",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a leader counts its own entries before they are synced", file: "internal/replication/consensus/writes.go",
		before: "case w == nil:",
		after:  "case w == nil || m.GetType() == raftpb.MsgAppResp && m.GetTo() == r.Config.ID:",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a member sends a vote before it is synced", file: "internal/replication/consensus/writes.go",
		before: "case w == nil:",
		after:  "case w == nil || m.GetType() == raftpb.MsgVoteResp && m.GetTo() != r.Config.ID:",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a repeated acknowledgment overtakes the write in progress", file: "internal/replication/consensus/writes.go",
		before: "		w = r.writes.current\n",
		after:  "		w = nil\n",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a candidate wins before its term is synced", file: "internal/replication/consensus/election.go",
		before: "r.writes.saved.GetTerm() < st.GetTerm()",
		after:  "false",
		test:   "TestSim$", in: ".",
	},
	{
		name: "appends are merged although entries between them are missing", file: "internal/replication/messages/merge.go",
		before: "before.GetIndex()+uint64(len(ents)) == m.GetIndex()",
		after:  "true",
		test:   "TestMergedAppends",
	},
	{
		name: "a timeout reports not_applied for a command that may still be applied", file: "internal/replication/proposal/proposal.go",
		before: `		return kv.Result{}, errs.CommitTimeout`,
		after:  `		return kv.Result{}, errs.NotProposed`,
		test:   "TestAbandon",
	},
	{
		name: "old log files are released before the snapshot is recorded", file: "internal/replication/storage/write.go",
		before: "	if err := log.SaveSnapshot(w.Record); err != nil {",
		after:  "	_ = log.Release(w.Record.GetIndex())\n	if err := log.SaveSnapshot(w.Record); err != nil {",
		test:   "TestPromisesAreSavedFirst|TestSim$", in: ".",
	},
	{
		name: "a snapshot contains a member table that is newer than its data", file: "internal/replication/fsm/fsm.go",
		before: "	f.members = c.Table\n",
		after:  "",
		test:   "TestSim$", in: ".",
	},
	{
		name: "snapshots lack the list of applied batches", file: "internal/data/kv/snapshot.go",
		before: `	for i := range s.windows {
		w.encode(partWindow`,
		after: `	for i := range s.windows[:0] {
		w.encode(partWindow`,
		test: "Snapshot",
	},
	{
		name: "a batch that was proposed twice is applied twice", file: "internal/data/kv/state.go",
		before: `	duplicate := b.Member != 0 && !s.admit(b.Member, b.Incarnation, b.Seq)`,
		after:  `	duplicate := b.Member != 0 && !s.admit(b.Member, b.Incarnation, b.Seq) && false`,
		test:   "Replay|Model",
	},
	{
		name: "a vote is not synced to disk", file: "internal/replication/storage/log.go",
		before: "	err := d.wal.Save(d.hard, ents)",
		after:  "	if len(ents) == 0 {\nreturn nil\n}\n	err := d.wal.Save(d.hard, ents)",
		test:   "TestCrashImages|TestSyncMark",
	},
	{
		name: "damage within the log is mistaken for its end", file: "internal/replication/storage/log.go",
		before: "ok && writes > c.writes",
		after:  "ok && writes > c.writes+1<<62",
		test:   "TestDamageAfterPowerLoss",
	},
	{
		name: "replaced log entries reappear after a restart", file: "internal/replication/storage/load.go",
		before: "ents[len(ents)-1].GetIndex() >= e.GetIndex() {",
		after:  "ents[len(ents)-1].GetIndex() >= e.GetIndex() && e.GetIndex() > index {",
		test:   "TestReplacedEntries",
	},
	{
		name: "after a start, the names of log files are not synced", file: "internal/replication/storage/log.go",
		before: `EvictPageCache(f), f.Close(), syncDir(d.LogDir()))`,
		after:  `EvictPageCache(f), f.Close())`,
		test:   "TestCrashImages",
	},
	{
		name: "a committed removal can be lost in a crash", file: "internal/replication/consensus/writes.go",
		before: "q.barrier, w.due = e.GetIndex(), true",
		after:  "_ = e",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a received snapshot is not synced to disk", file: "internal/replication/storage/snapfile.go",
		before: `	if err == nil {
		err = f.Sync()
	}
`,
		after: "",
		test:  "TestCrashImages",
	},
	{
		name: "a log that lacks synced entries is treated as an interrupted write", file: "internal/replication/storage/synced.go",
		before: `	case c.writes < m.writes:`,
		after:  `	case false:`,
		test:   "TestDamageIsDetected|TestIncompleteWriteIsRepaired|TestTruncatedLog",
	},
	{
		name: "a backup replaces an older one before its content is on disk", file: "internal/frontend/backup/file.go",
		before: "f.Sync(), storage.EvictPageCache(f)",
		after:  "storage.EvictPageCache(f)",
		test:   "TestCrashImages",
	},

	// Elections and membership.
	{
		name: "a removal counts connected members that do not respond", file: "internal/replication/consensus/members.go",
		before: "return r.tracker.answered[id] > c.readSentBefore",
		after:  "return r.tracker.alive(id)",
		test:   "TestRemovalNeedsResponsiveQuorum", in: ".",
	},
	{
		name: "an isolated leader does not step down", file: "internal/replication/consensus/raft.go",
		before: "		CheckQuorum:               true,",
		after:  "		CheckQuorum:               false,",
		test:   "TestProcessChaos", in: "./tests/stress",
	},
	{
		name: "a leader whose log entries are lost stays the leader", file: "internal/replication/consensus/transfer.go",
		before: "	case r.Status.Stall.Load().BlocksWrites():",
		after:  "	case false:",
		test:   "TestStalledFollowers",
	},
	{
		name: "a follower commits entries that it does not have", file: "internal/replication/consensus/step.go",
		before: "	if m.GetCommit() > r.lastIndex() {",
		after:  "	if false {",
		test:   "TestMessagesThatNeedState",
	},
	{
		name: "a member with an empty data directory reuses its old ID", file: "internal/replication/join/join.go",
		before: "self.InstanceID != 0 && self.InstanceID != number:",
		after:  "false:",
		test:   "TestJoinerIsRejected",
	},
	{
		name: "the ID of a removed member can be reused", file: "internal/base/membership/table.go",
		before: `	if m.IsRemoved(x.ID) {
		return fmt.Errorf("%w: ID %d was removed; choose`,
		after: `	if false {
		return fmt.Errorf("%w: ID %d was removed; choose`,
		test: "TestApply",
	},

	// Members that have lost data.
	{
		name: "a rollback is missed once the disk has repeated as many writes", file: "internal/replication/recovery/history.go",
		before: "		end = start.Writes\n",
		after:  "",
		test:   "TestHandshake",
	},
	{
		name: "a delayed message from before a rollback counts after the check", file: "internal/replication/recovery/gate.go",
		before: "current := h.accepted == p.offered",
		after:  "current := h.accepted != 0",
		test:   "TestHandshake",
	},
	{
		name: "a session from before a restart counts after it", file: "internal/replication/recovery/gate.go",
		before: "if h.receiver != history.Position().Incarnation {",
		after:  "if h.receiver == 0 {",
		test:   "TestHandshake",
	},
	{
		name: "a member that was rolled back erases the evidence on its peers", file: "internal/replication/recovery/gate.go",
		before: "if current && h.position.after(p.seen) {",
		after:  "if h.position.after(p.seen) {",
		test:   "TestHandshake",
	},
	{
		name: "raft gets messages before the handshake is complete", file: "internal/replication/recovery/gate.go",
		before: "return current && m.GetType() != Hello, reply, nil",
		after:  "return m.GetType() != Hello, reply, nil",
		test:   "TestGuarantee",
	},

	// Reads.
	{
		name: "a new leader serves reads before it has committed an entry in its term", file: "internal/replication/consensus/raft.go",
		before: "		return c.leadership.committedTerm == c.leadership.Term",
		after:  "		return true",
		test:   "TestOwnReadWaitsForTheTerm",
	},
	{
		name: "a read accepts the index of a leader that knows fewer commits than this member", file: "internal/replication/consensus/reads.go",
		before: "if s.Index < b.Committed {",
		after:  "if false {",
		test:   "TestReadFromOutdatedLeader", in: ".",
	},
	{
		name: "a read is served before its index is applied", file: "internal/replication/consensus/reads.go",
		before: "		r.Applied.Call(s.Index, func() {",
		after:  "		r.Applied.Call(0, func() {",
		test:   "TestSim$", in: ".",
	},
	{
		name: "with five voters, a read on a follower is not confirmed by a majority", file: "internal/replication/consensus/step.go",
		before: "len(voters) <= 3 && ",
		after:  "",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a read on a learner is not confirmed by a majority", file: "internal/replication/consensus/step.go",
		before: "slices.Contains(voters, id)",
		after:  "(true || slices.Contains(voters, id))",
		test:   "TestSim$", in: ".",
	},
	{
		name: "two ReadIndex requests have the same ID", file: "internal/replication/consensus/readindex.go",
		before: `rand.Read(ctx)`,
		after:  `rand.Read(ctx[:0])`,
		test:   "TestLostRequestIsRetried",
	},
	{
		name: "leases run while there is no leader", file: "internal/data/leaseclock/leaseclock.go",
		before: `t.since = now.Add(graceTime * t.Interval)`,
		after:  `t.since = now.Add(-graceTime * t.Interval)`,
		test:   "TestSim$", in: ".",
	},
	{
		name: "reads through etcd's API are stale", file: "internal/frontend/etcdapi/kv.go",
		before: "o := frontend.ReadOptions{Stale: r.Serializable, Revision: max(r.Revision, 0)}",
		after:  "o := frontend.ReadOptions{Stale: true, Revision: max(r.Revision, 0)}",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "an export lacks acknowledged writes", file: "internal/frontend/httpapi/export.go",
		before: "	err := c.api.b.Read(ctx, c.read, true",
		after:  "	c.read.Stale = true\n	err := c.api.b.Read(ctx, c.read, true",
		test:   "TestReadsAreLinearizable",
	},

	// Watches.
	{
		name: "the first event of a batch is lost", file: "internal/data/watch/watch.go",
		before: "			h.Publish(c.Revision(), slices.AppendSeq(make([]kv.Event, 0, c.Len()), c.Events()))",
		after:  "			h.Publish(c.Revision(), slices.Collect(c.Events())[min(1, c.Len()-1):])",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a watch that was closed for being slow skips events when it resumes", file: "internal/data/watch/watch.go",
		before: "w.end(closing, max(published, w.after))",
		after:  "defer w.end(closing, max(published, w.after)+90)",
		test:   "TestEndedWatchersSkipNothing",
	},
	{
		name: "a new watch starts behind the dispatcher and is closed", file: "kvstore.go",
		before: "attempt < attempts && (missed || w.IsCut())",
		after:  "missed && false",
		test:   "TestSubscribe",
	},
	{
		name: "a long replay sends events twice", file: "internal/data/watch/cursor.go",
		before: "c.delivered = max(c.delivered, last)",
		after:  "c.delivered = max(c.delivered, last-1)",
		test:   "TestCursorMatchesReference",
	},
	{
		name: "a watch skips the end of its replay", file: "internal/data/watch/cursor.go",
		before: "if last < h.Revision() {",
		after:  "if false {",
		test:   "TestCursorMatchesReference",
	},
	{
		name: "a watch misses changes that are compacted while it subscribes", file: "internal/data/watch/cursor.go",
		before: "if err := c.Check(h); err != nil {",
		after:  "if err := c.Check(h); err != nil && w == nil {",
		test:   "TestCursorMatchesReference",
	},

	// The code that connects packages.
	{
		name: "a member does not check its data in memory", file: "main.go",
		before: "	go s.fsm.Scrub(watch)\n",
		after:  "",
		test:   "TestServerConnectsItsParts",
	},
	{
		name: "client certificates stay valid after their authority was removed", file: "internal/frontend/access/access.go",
		before: "id.Trusts",
		after:  "func(*tls.ConnectionState) bool { return true }",
		test:   "TestAccessDuringMigration", in: ".",
	},
	{
		name: "--max-value-bytes is ignored", file: "listener.go",
		before: "MaxValueBytes: cfg.MaxValueBytes",
		after:  "MaxValueBytes: 1 << 20",
		test:   "TestFlagsTakeEffect", in: "./tests/process",
	},
	{
		name: "watches hold revisions that exceed the memory of a small member", file: "kvstore.go",
		before: "s.cfg.CapBuffer(watch.MaxLargeBytes)",
		after:  "watch.MaxLargeBytes",
		test:   "TestLittleMemoryLimitsBuffers",
	},
	{
		name: "a removal through etcd's API skips the quorum check", file: "internal/frontend/etcdapi/cluster.go",
		before: "RemoveMember(ctx, r.ID, false)",
		after:  "RemoveMember(ctx, r.ID, true)",
		test:   "TestClusterConversions",
	},
	{
		name: "a stall of half of the voters goes unresolved", file: "internal/replication/consensus/stall.go",
		before: "len(useful) <= len(voters)/2",
		after:  "len(useful) <= (len(voters)-1)/2",
		test:   "TestDecisionsWithFourVoters",
	},
	{
		name: "a learner decides whose data is correct", file: "internal/replication/consistency/consistency.go",
		before: "majority(t.Voters(), c.claims)",
		after:  "majority(t.IDs(), c.claims)",
		test:   "TestOnlyVotersDecide",
	},

	// Trouble on one member.
	{
		name: "a member that gets no entries stays available", file: "internal/frontend/status/availability.go",
		before: "index <= view.Committed.Load() &&",
		after:  "index > 0 &&",
		test:   "TestMemberWithoutEntriesIsUnavailable", in: ".",
	},
	{
		name: "one full disk makes the cluster full", file: "internal/frontend/status/voters.go",
		before: "all[majority-1]",
		after:  "all[len(all)-1]",
		test:   "TestWhoIsOutOfSpace",
	},
	{
		name: "etcd's client repeats a write that may have taken effect", file: "internal/frontend/etcdapi/failover.go",
		before: "!errors.Is(err, errs.CommitTimeout) && ",
		after:  "",
		test:   "TestUnknownOutcomeIsNotRetried",
	},

	// Bugs that etcd has had; docs/contributing/verification.md lists them.
	{
		name: "a revision counts as published before its events are queued", file: "internal/data/watch/watch.go",
		before: "	var cut []*Watcher\n",
		after:  "	h.published.Store(revision)\n	var cut []*Watcher\n",
		test:   "TestDeliveredIsNotAhead",
	},
	{
		name: "watchers miss one revision after a compaction", file: "internal/data/watch/watch.go",
		before: "if changes.Compacted() >= next {",
		after:  "if changes.Compacted() > next {",
		test:   "TestOneRevisionIsCompacted",
	},
	{
		name: "a progress message has the revision of the store", file: "internal/frontend/etcdapi/watch.go",
		before: `		ws.send(&pb.WatchResponse{Header: ws.s.header(least), WatchId: noWatch})`,
		after: `		h, _ := ws.s.node.History(ws.ctx, frontend.ReadOptions{Stale: true})
		ws.send(&pb.WatchResponse{Header: ws.s.header(h.Revision()), WatchId: noWatch})`,
		test: "TestProgressIsNotAheadOfEvents",
	},
	{
		name: "a watch that has not begun gets progress notifications", file: "internal/frontend/etcdapi/watch.go",
		before: "!ws.sendNext(w) && w.started() &&",
		after:  "!ws.sendNext(w) &&",
		test:   "TestIdleProgress",
	},
}
