package lint

// mutants is the list for TestMutants.
//
// long: a list with one subject
var mutants = []mutant{
	{
		name: "a blocked log uses all memory", file: "internal/logging/logging.go",
		before: "if len(l.mu.waiting)+len(line) > most {",
		after:  "if false {",
		test:   "TestLogNeverBlocks",
	},
	{
		name: "the mirror accepts any revision that the target assigns", file: "internal/mirror/apply.go",
		before: "target.Revision != m.revision {",
		after:  "false {",
		test:   "TestMirrorErrors", in: "./internal/etcd",
	},
	{
		name: "the mirror applies a revision twice after a timeout", file: "internal/mirror/apply.go",
		before: "Compare: []*pb.Compare{notApplied(first)}, ",
		after:  "",
		test:   "TestMirrorRetries", in: "./internal/etcd",
	},
	{
		name: "the mirror deletes the keys between deleted ones", file: "internal/mirror/apply.go",
		before: "\t\t\topen = nil\n",
		after:  "",
		test:   "TestMirrorLargeRevisions", in: "./internal/etcd",
	},
	{
		name: "the mirror revokes a lease of which only some keys were deleted", file: "internal/mirror/leases.go",
		before: "len(l.GetKeys()) != len(r)",
		after:  "len(l.GetKeys()) < len(r)",
		test:   "TestMirrorLargeRevisions", in: "./internal/etcd",
	},
	{
		name: "the mirror revokes a lease before the deletion of its keys is copied", file: "internal/mirror/leases.go",
		before: " && len(l.Keys) == 0",
		after:  " && l != nil",
		test:   "TestMirrorLateChange", in: "./internal/etcd",
	},
	{
		name: "the mirror omits leases without keys", file: "internal/mirror/leases.go",
		before: "m.copyLeases(ctx, ids)",
		after:  "m.copyLeases(ctx, nil)",
		test:   "TestMirrorLeases", in: "./internal/etcd",
	},
	{
		name: "the mirror compares only the first page of keys", file: "internal/mirror/compare.go",
		before: "if !page.More {",
		after:  "if true {",
		test:   "TestMirrorErrors", in: "./internal/etcd",
	},
	{
		name: "the mirror finishes although the source has changed again", file: "internal/mirror/mirror.go",
		before: "lastWrite, m.result = ticks, nil",
		after:  "lastWrite = ticks",
		test:   "TestMirrorLateChange", in: "./internal/etcd",
	},
	{
		name: "a copied lease has a shorter TTL", file: "internal/etcd/lease.go",
		before: "(l.TTL + time.Second - 1)",
		after:  "l.TTL",
		test:   "TestMirrorLeases", in: "./internal/etcd",
	},
	{
		name: "a transaction reserves no memory for its execution", file: "internal/etcd/txn.go",
		before: "if cost.Low() {",
		after:  "if true {",
		test:   "TestTxnMemory",
	},
	{
		name: "a message is decoded without memory for its parts", file: "internal/etcd/message.go",
		before: "r == nil || parts < freeParts",
		after:  "true",
		test:   "TestMessagesAreNotDecodedWithoutMemory",
	},
	{
		name: "pontoon demo does not notice that a write was lost", file: "internal/demo/counter.go",
		before: "if newest < c.revision {",
		after:  "if false {",
		test:   "TestCounter",
	},
	{
		name: "a disk without free inodes is treated as having space", file: "internal/storage/filesystem_unix.go",
		before: "if st.Files == 0 || st.Ffree >= minFreeInodes {",
		after:  "if true {",
		test:   "TestLongDiskFull", in: "./tests",
	},
	{
		name: "waiting requests do not wake up the raft loop", file: "raft.go",
		before: "		if n.raft.Busy() {",
		after:  "		if false {",
		test:   "TestEveryRequestIsAnswered",
	},
	{
		name: "after a restart, a member trusts the leader about what it had acknowledged", file: "internal/consensus/step.go",
		before: "m.GetCommit() > known && !r.recovery.HasAnswered(m.GetFrom())",
		after:  "false",
		test:   "TestMessagesThatNeedState",
	},
	{
		name: "batches wait even if the followers are far away", file: "internal/proposal/batchdelay.go",
		before: "!g.Latency.IsHigh() && ",
		after:  "",
		test:   "TestSlowCommitsDelayNoProposals", in: "./internal/consensus",
	},
	{
		name: "a connection to a peer that stopped responding is never replaced", file: "internal/transport/transport.go",
		before: "late(&p.waitingSince, PeerTimeout) || ",
		after:  "",
		test:   "TestReconnectToSilentPeer",
	},
	{
		name: "a follower acknowledges entries before they are synced", file: "internal/consensus/raft.go",
		before: "	out.Messages = append(r.Acks(), early...)",
		after:  "	out.Messages = slices.Concat(r.Acks(), early, late)",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a member sends a vote before it is synced", file: "internal/consensus/step.go",
		before: "case raftpb.MsgAppResp, raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:",
		after:  "case raftpb.MsgAppResp, raftpb.MsgPreVoteResp:",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a single voter answers a learner's read before it has committed in its term", file: "internal/consensus/step.go",
		before: "case r.leadership.committedTerm != st.GetTerm(): // raft",
		after:  "case false: // raft",
		test:   "TestForwardedReadWaitsForTheTerm",
	},
	{
		name: "with five voters, a read on a follower is not confirmed by a majority", file: "internal/consensus/step.go",
		before: "len(voters) <= 3 && ",
		after:  "",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a read on a learner is not confirmed by a majority", file: "internal/consensus/step.go",
		before: "slices.Contains(voters, id)",
		after:  "(true || slices.Contains(voters, id))",
		test:   "TestSim$", in: ".",
	},
	{
		name: "removing a peer that hangs blocks all messages", file: "internal/transport/transport.go",
		before: `	t.running.Go(l.Stop)`,
		after:  `	l.Stop()`,
		test:   "TestRemovalOfHungPeer",
	},
	{
		name: "a batch that raft dropped is never proposed again", file: "internal/consensus/propose.go",
		before: "	if err := p.Node.Propose(b.Data); err != nil {",
		after: `	b.Tried = p.attempt()
	if err := p.Node.Propose(b.Data); err != nil {`,
		test: "TestDroppedReproposalIsRepeated", in: ".",
	},
	{
		name: "a read accepts the index of a leader that knows fewer commits than this member", file: "internal/consensus/reads.go",
		before: "if s.Index < b.Committed {",
		after:  "if false {",
		test:   "TestReadFromOutdatedLeader", in: ".",
	},
	{
		name: "an error when writing the log is ignored", file: "internal/storage/log.go",
		before: `		return fmt.Errorf("%w: write log: %w", ErrDisk, err)`,
		after:  `		d.log.Warn("write log", zap.Error(err))`,
		test:   "TestLongSyncFails",
		in:     "./tests",
	},
	{
		name: "a vote syncs the log twice", file: "internal/storage/log.go",
		before: "err == nil && !walSyncs",
		after:  "err == nil && (!walSyncs || len(ents) == 0)",
		test:   "TestEachWriteSyncsOnce",
	},
	{
		name: "a vote is not synced to disk", file: "internal/storage/log.go",
		before: "!newVote && !commitsChange && len(ents) == 0",
		after:  "!commitsChange && len(ents) == 0",
		test:   "TestCrashImages|TestSyncMark",
	},
	{
		name: "a new leader serves reads before it has committed an entry in its term", file: "internal/consensus/raft.go",
		before: "		return c.leadership.committedTerm == c.leadership.Term",
		after:  "		return true",
		test:   "TestOwnReadWaitsForTheTerm",
	},
	{
		name: "two ReadIndex requests have the same ID", file: "internal/readindex/readindex.go",
		before: `rand.Read(ctx)`,
		after:  `rand.Read(ctx[:0])`,
		test:   "TestLostRequestIsRetried",
	},
	{
		name: "a read is served before its index is applied", file: "internal/consensus/reads.go",
		before: "		r.Applied.Call(s.Index, func() {",
		after:  "		r.Applied.Call(0, func() {",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a batch that was proposed twice is applied twice", file: "kv/state.go",
		before: `	duplicate := b.Node != 0 && !s.admit(b.Node, b.Incarnation, b.Seq)`,
		after:  `	duplicate := b.Node != 0 && !s.admit(b.Node, b.Incarnation, b.Seq) && false`,
		test:   "Replay|Model",
	},
	{
		name: "snapshots lack the list of applied batches", file: "kv/snapshot.go",
		before: `	for i := range s.windows {
		w.encode(partWindow`,
		after: `	for i := range s.windows[:0] {
		w.encode(partWindow`,
		test: "Snapshot",
	},
	{
		name: "snapshots lack the results for idempotency keys", file: "kv/snapshot.go",
		before: `		seen.once.sum += w.encode(partKept, &k)`,
		after:  `		seen.once.sum += hashOf(&k)`,
		test:   "Snapshot|Once",
	},
	{
		name: "an idempotency key can be reused for a different request", file: "kv/once.go",
		before: `	if k.once.Fingerprint != c.Once.Fingerprint {`,
		after:  `	if false {`,
		test:   "Once",
	},
	{
		name: "the ID of a removed member can be reused", file: "internal/membership/table.go",
		before: `	if m.IsRemoved(x.ID) {
		return fmt.Errorf("%w: ID %d was removed; choose`,
		after: `	if false {
		return fmt.Errorf("%w: ID %d was removed; choose`,
		test: "TestApply",
	},
	{
		name: "a lease tick of a former leader is accepted", file: "internal/leaseclock/allows.go",
		before: "c.Tick.Term != term {",
		after:  "c.Tick.Term > term+1<<40 {",
		test:   "TestTickOfAnotherTerm", in: "./internal/fsm",
	},
	{
		name: "leases expire twice as fast", file: "internal/leaseclock/leaseclock.go",
		before: "min(t.clock+passed.Milliseconds(), ",
		after:  "min(t.clock+2*passed.Milliseconds(), ",
		test:   "TestSim$",
		in:     ".",
	},
	{
		name: "a lease starts to expire before its grant was confirmed", file: "kv/timers.go",
		before: `ok && uint64(first.at) <= tick.Seen`,
		after:  `ok`,
		test:   "Lease|Tick",
	},
	{
		name: "a watch does not report that its revisions were compacted", file: "internal/watch/watch.go",
		before: `	if changes.Compacted() >= next {`,
		after:  `	if false {`,
		test:   "TestDispatcherFallsBehind", in: ".",
	},
	{
		name: "a new watch starts behind the dispatcher and is closed", file: "kvstore.go",
		before: "attempt < attempts && (missed || w.IsCut())",
		after:  "missed && false",
		test:   "TestSubscribe",
	},
	{
		name: "the first watch receives no events until the next change", file: "kvstore.go",
		before: "			s.state.SignalChanges() // the state machine has not seen this watcher",
		after:  "			_ = attempt",
		test:   "TestSubscribe",
	},
	{
		name: "the first event of a batch is lost", file: "internal/watch/watch.go",
		before: "			h.Publish(c.Revision(), slices.AppendSeq(make([]kv.Event, 0, c.Len()), c.Events()))",
		after:  "			h.Publish(c.Revision(), slices.Collect(c.Events())[min(1, c.Len()-1):])",
		test:   "TestSim$", in: ".",
	},
	{
		name: "old log files are released before the snapshot is recorded", file: "raft.go",
		before: `	if err := n.disk.SaveSnapshot(meta.Metadata); err != nil {
		return 0, err
	}
`,
		after: `	if err := n.disk.Release(s.Header.Index); err != nil {
		return 0, err
	}
	if err := n.disk.SaveSnapshot(meta.Metadata); err != nil {
		return 0, err
	}
`,
		test: "TestPromisesAreSavedFirst|TestSim$",
	},
	{
		name: "a timeout reports not_applied for a command that may still be applied", file: "internal/proposal/proposal.go",
		before: `		return kv.Result{}, errs.CommitTimeout`,
		after:  `		return kv.Result{}, errs.NotProposed`,
		test:   "TestAbandon",
	},
	{
		name: "a member votes during recovery", file: "internal/recovery/recovery.go",
		before: `	case raftpb.MsgVote, raftpb.MsgPreVote, raftpb.MsgTimeoutNow:
		return true`,
		after: `	case raftpb.MsgTimeoutNow:
		return true`,
		test: "TestRecoveryRules", in: "./internal/consensus",
	},
	{
		name: "recovery ends before the member has caught up", file: "internal/recovery/recovery.go",
		before: "if !r.Active() || lastTerm <= r.term.Load() {",
		after:  "if !r.Active() {",
		test:   "TestRecoveryRules", in: "./internal/consensus",
	},
	{
		name: "a member that was rolled back trusts a single peer about its earlier votes",
		file: "internal/membership/table.go", in: ".",
		before: "return n > len(m.Voters())/2",
		after:  "return n > 0",
		test:   "TestTooFewVoters",
	},
	{
		name: "a member that was rolled back keeps voting", file: "internal/recovery/recovery.go",
		before: `	r.term.Store(storage.UnknownTerm)
`,
		after: `
`,
		test: "TestFalseAlarm", in: "./internal/consensus",
	},
	{
		name: "a member votes before its peers have confirmed that it was not rolled back", file: "internal/recovery/recovery.go",
		before: "if tick < p.trustedUntil {",
		after:  "if tick < p.trustedUntil || true {",
		test:   "TestRollbackIsDetectedAtStart", in: ".",
	},
	{
		name: "a peer that asks again is not told about its later start", file: "internal/recovery/recovery.go",
		before: "if s.Incarnation != m.Incarnation && s.Last < m.Incarnation {",
		after:  "if s.Incarnation < m.Incarnation {",
		test:   "TestRollbackIsReported", in: "./internal/consensus",
	},
	{
		name: "a member keeps voting though its log lacks an entry that it acknowledged", file: "internal/recovery/recovery.go",
		before: "return p.Index <= own.Last && (",
		after:  "return (",
		test:   "TestHasAcknowledged", in: "./internal/consensus",
	},
	{
		name: "a member keeps voting though its log has another entry than it acknowledged", file: "internal/recovery/recovery.go",
		before: "|| term == p.EntryTerm)",
		after:  "|| term > 0)",
		test:   "TestHasAcknowledged", in: "./internal/consensus",
	},
	{
		name: "a member keeps voting though it has forgotten a vote", file: "internal/recovery/recovery.go",
		before: "&& p.Vote != 0 && p.Vote != own.Vote {",
		after:  "&& false {",
		test:   "TestRollbackIsNoticed",
	},
	{
		name:   "a member that was rolled back counts its own starts before the first contact as known to its peers",
		file:   "internal/recovery/recovery.go",
		before: "r.starts.Know(m.Incarnation)",
		after:  "m.Incarnation <= r.starts.Last()",
		test:   "TestStartsBeforeFirstContact",
	},
	{
		name: "a member whose disk was rolled back to an earlier recovery votes too early", file: "internal/recovery/recovery.go",
		before: "	if term == storage.UnknownTerm {\n		return false //",
		after:  "	if term != 0 {\n		return false //",
		test:   "TestRolledBackToRecovery",
	},
	{
		name: "two starts have the same incarnation if the clock shows the same time", file: "internal/storage/starts.go",
		before: "return next + random%(1<<16)",
		after:  "return next + random%1",
		test:   "TestIncarnationsAreUnique",
	},
	{
		name: "automatic recovery starts in a cluster of two voters", file: "internal/storage/recovery.go", in: ".",
		before: "if !m.MajorityWithout(d.id, func(uint64) bool { return true }) {",
		after:  "if len(m.Voters()) == 1 {",
		test:   "TestTooFewVoters",
	},
	{
		name: "a member whose log is damaged twice votes too early", file: "internal/storage/recovery.go",
		before: "a.Term = max(a.Term, old.Term)",
		after:  "a.Number = old.Number",
		test:   "TestSecondDamageKeepsTerm",
	},
	{
		name: "a log that lacks synced entries is treated as an interrupted write", file: "internal/storage/synced.go",
		before: `	case c.writes < m.writes:`,
		after:  `	case false:`,
		test:   "TestDamageIsDetected|TestIncompleteWriteIsRepaired|TestTruncatedLog",
	},
	{
		name: "damage within the log is mistaken for its end", file: "internal/storage/log.go",
		before: "ok && writes > c.writes",
		after:  "ok && writes > c.writes+1<<62",
		test:   "TestDamageAfterPowerLoss",
	},
	{
		name: "a record with damaged padding is mistaken for the end of the log", file: "internal/storage/log.go",
		before: "if dec.LastOffset()%8 != 0 {",
		after:  "if false {",
		test:   "TestPaddingIsDamaged",
	},
	{
		name: "an incomplete write at the end of the log is used", file: "internal/storage/log.go",
		before: "if rec.GetType() != wal.EntryType {",
		after:  "if true {",
		test:   "TestWriteWithoutHardStateIsDropped",
	},
	{
		name: "the log accepts writes after an error", file: "internal/storage/storage.go",
		before: "d.wal != nil && !d.broken",
		after:  "d.wal != nil",
		test:   "TestLongSyncFails",
		in:     "./tests",
	},
	{
		name: "the data directory is closed while a snapshot is being written", file: "internal/storage/storage.go",
		before: `	d.mu.fileWork.Wait()
`,
		after: "",
		test:  "TestCloseEndsSnapshots",
	},
	{
		name: "a request to take over leadership is lost", file: "internal/consensus/step.go",
		before: "st.Applied < st.GetCommit() && r.Node.HasReady()",
		after:  "false && st.Applied < st.GetCommit()",
		test:   "TestMessagesThatNeedState",
	},
	{
		name: "a snapshot file is overwritten while it is being sent", file: "internal/storage/snapfile.go",
		before: `		case d.mu.sent > 0: // a file that is being sent must not be overwritten`,
		after:  `		case false:`,
		test:   "TestPurgedSnapshot",
	},
	{
		name: "a snapshot ends with data from the file that it replaced", file: "internal/storage/snapfile.go",
		before: "f.Truncate(w.written), ",
		after:  "",
		test:   "TestPurgedSnapshot",
	},
	{
		name: "a received snapshot is not validated", file: "internal/storage/snapfile.go",
		before: `		err = fits(h)
	}
	if err == nil {
		err = f.Sync()`,
		after: `		_ = fits(h)
	}
	if err == nil {
		err = f.Sync()`,
		test: "TestReceivedSnapshotsAreVerified",
	},
	{
		name: "a heartbeat with an invalid context is accepted", file: "internal/messages/check.go",
		before: "return len(c) == 0 || len(c) == 8",
		after:  "return true",
		test:   "TestRejectedMessages", in: "./internal/consensus",
	},
	{
		name: "a follower commits entries that it does not have", file: "internal/consensus/step.go",
		before: "	if m.GetCommit() > r.View.Last.Load() && m.GetTerm() >= r.leadership.Term {",
		after:  "	if false {",
		test:   "TestMessagesThatNeedState",
	},
	{
		name: "if replicas differ, the data of the minority wins", file: "internal/consistency/consistency.go",
		before: `	case found && majority != c.compared.Checksum:`,
		after:  `	case found && majority == c.compared.Checksum:`,
		test:   "TestDivergedMemberStopsServing|TestMajorityResolves",
		in:     ".",
	},
	{
		name: "the checksum does not include results of commands", file: "kv/state.go",
		before: `		s.traceResult(&results[len(results)-1])`,
		after:  ``,
		test:   "Checkpoint|Trace",
	},
	{
		name: "appends are merged although entries between them are missing", file: "internal/messages/merge.go",
		before: "before.GetIndex()+uint64(len(ents)) == m.GetIndex()",
		after:  "true",
		test:   "TestMergedAppends",
	},
	{
		name: "an acknowledgment replaces a later rejection", file: "internal/messages/merge.go",
		before: "covered = !m.GetReject() && !before.GetReject() && before.GetIndex() <= m.GetIndex()",
		after:  "covered = before.GetIndex() <= m.GetIndex()",
		test:   "TestMergedResponses",
	},
	{
		name: "a snapshot contains a member table that is newer than its data", file: "internal/fsm/fsm.go",
		before: "	f.members = c.Table\n",
		after:  "",
		test:   "TestSim$", in: ".",
	},
	{
		name: "installing a snapshot does not update the members", file: "internal/consensus/snapshots.go",
		before: `	r.View.Members.Store(members)
`,
		after: `
`,
		test: "TestSim$", in: ".",
	},
	{
		name: "an isolated leader does not step down", file: "internal/consensus/raft.go",
		before: "		CheckQuorum:               true,",
		after:  "		CheckQuorum:               false,",
		test:   "TestProcessChaos", in: "./tests",
	},
	{
		name: "after a failed sync, a restart reads unsynced data from the page cache", file: "internal/storage/log.go",
		before: "EvictPageCache(f), ",
		after:  "",
		test:   "TestProcessLostSync",
		in:     "./tests",
	},
	{
		name: "a value can be mistaken for a log entry", file: "internal/storage/log.go",
		before: "meta.Salt = rand.Uint64()",
		after:  "meta.Salt = 0 * rand.Uint64()",
		test:   "TestForgedEntries",
	},
	{
		name: "the process exits if there is no space for a snapshot", file: "internal/fsm/snapshot.go",
		before: "case storage.NoRoom(err):",
		after:  "case false:",
		test:   "TestLongDiskFull", in: "./tests",
	},
	{
		name: "a leader with an unknown address gets no responses", file: "internal/transport/receive.go",
		before: "unknown >= maxUnknownPeers",
		after:  "unknown >= 0",
		test:   "TestResponsesToUnknownPeer",
	},
	{
		name: "a member with wrong data keeps serving clients", file: "kvstore.go",
		before: "return s.state.WaitUntilConsistent(ctx)",
		after:  "return nil",
		test:   "TestDivergedMemberStopsServing",
	},
	{
		name: "after a restart, stale reads return the data of the last snapshot", file: "kvstore.go",
		before: "s.waitForIndex(ctx, &s.state.Applied, s.atStart)",
		after:  "s.waitForIndex(ctx, &s.state.Applied, 0)",
		test:   "TestRestartedMemberAppliesItsLogFirst",
	},
	{
		name: "bit flips in memory are not detected", file: "kv/snapshot.go",
		before: "if out.err == nil && uint64(hash) != s.Hash() {",
		after:  "if false {",
		test:   "Flip",
	},
	{
		name: "version 0.2.0 cannot read snapshots, even before the cluster uses newer formats", file: "kv/snapshot.go",
		before: "	if s.history.archive.maxSize > 0 {",
		after:  "	if true {",
		test:   "TestGoldenSnapshot",
	},
	{
		name: "a member proposes a long history before all others support it", file: "kv/history.go",
		before: " || c.Level() > level {",
		after:  " {",
		test:   "TestPolicy", in: "./internal/retention",
	},
	{
		name: "a compaction drops later changes from the archive", file: "kv/archive.go",
		before: "n := a.find(to + 1)",
		after:  "n := a.find(to + 2)",
		test:   "TestSim$", in: ".",
	},
	{
		name: "old revisions have keys that were created later", file: "kv/segment.go",
		before: "if base.entry().ModRevision >= s.first {",
		after:  "if false {",
		test:   "TestArchive$",
	},
	{
		name: "after a new snapshot was installed, pages of a list have data from before", file: "internal/replica/past.go",
		before: "	if p.mu.origin != origin {",
		after:  "	if false {",
		test:   "TestPagesShareTheirView",
	},
	{
		name: "two starts of a member have the same incarnation", file: "internal/storage/smallfiles.go",
		before: `	case d.Exists():`,
		after:  `	case false:`,
		test:   "TestIncarnationsIncrease",
	},
	{
		name: "replaced log entries reappear after a restart", file: "internal/storage/log.go",
		before: "if c.last.GetIndex() <= start.GetIndex() {",
		after:  "if false {",
		test:   "TestReplacedEntries",
	},
	{
		name: "a failed write is marked as synced", file: "internal/storage/log.go",
		before: `	if err == nil {
		err = d.setMark(syncMark{d.wal.writes, d.hard.GetTerm()}, newVote)`,
		after: `	{
		err = errors.Join(err, d.setMark(syncMark{d.wal.writes, d.hard.GetTerm()}, newVote))`,
		test: "TestFailedWriteLeavesNoMark",
	},
	{
		name: "after a start, the names of log files are not synced", file: "internal/storage/log.go",
		before: `EvictPageCache(f), f.Close(), syncDir(d.LogDir()))`,
		after:  `EvictPageCache(f), f.Close())`,
		test:   "TestCrashImages",
	},
	{
		name: "the name of an existing snapshot is not synced", file: "internal/storage/snapfile.go",
		before: `		err = os.Remove(f.Name())
	} else {`,
		after: `		return os.Remove(f.Name())
	} else {`,
		test: "TestCrashImages",
	},
	{
		name: "the name of a new data directory is not synced", file: "internal/storage/storage.go",
		before: `	return SyncName(dir)`,
		after:  `	return nil`,
		test:   "TestCrashImages",
	},
	{
		name: "the log record of a snapshot is deleted while the snapshot is still needed", file: "internal/storage/log.go",
		before: `ReleaseLockTo(index)`,
		after:  `ReleaseLockTo(index+2)`,
		test:   "TestEitherSnapshotIsEnough",
	},
	{
		name:   "the promotion of a learner depends on the number of entries that it lacks, not on its delay",
		file:   "internal/consensus/peers.go",
		before: "pr.Match >= t.past[0]",
		after:  "pr.Match+32 >= t.View.Last.Load()",
		test:   "TestCaughtUp",
	},
	{
		name: "a membership change waits forever for a leader that hangs", file: "httpapi.go",
		before: "case <-changed: // the former leader may hang",
		after: `case <-changed:
		return <-response`,
		test: "TestRequestIsSentToNextLeader",
	},
	{
		name: "a removal counts connected members that do not respond", file: "internal/consensus/members.go",
		before: "return r.tracker.answered[id] > c.readSentBefore",
		after:  "return r.tracker.alive(id)",
		test:   "TestRemovalNeedsResponsiveQuorum", in: ".",
	},
	{
		name: "the timeout of a peer's request is reset by each read", file: "internal/transport/conn.go",
		before: "if !d.until.IsZero() && ",
		after:  "if false && ",
		test:   "TestSlowPeers",
	},
	{
		name: "a peer can send a message arbitrarily slowly", file: "internal/transport/conn.go",
		before: `b.until = b.until.Add(`,
		after:  `b.until = time.Now().Add(`,
		test:   "TestProgressExtendsDeadline",
	},
	{
		name: "a peer can send a rejected request arbitrarily slowly", file: "internal/transport/receive.go",
		before: `defer func() { readUntil(b.conn, time.Now().Add(RequestTimeout/10)) }()`,
		after:  `defer func() {}()`,
		test:   "TestSlowPeers",
	},
	{
		name: "leases run while commits are stalled", file: "internal/leaseclock/leaseclock.go",
		before: "r.Clock+(maxAhead*t.Interval).Milliseconds())",
		after:  "1<<60)",
		test:   "TestOutages",
	},
	{
		name: "lease renewals are lost with their leader", file: "internal/leaseclock/leaseclock.go",
		before: "NewLeader: r.Inherited && r.Clock == t.inherited",
		after:  "NewLeader: false",
		test:   "TestRenewals",
	},
	{
		name: "leases expire while full disks prevent their renewal", file: "kvstore.go",
		before: "s.node.raft.PauseLeases = full",
		after:  "_ = full",
		test:   "TestFullDisksPauseLeases",
	},
	{
		name: "a member reports the current term as that of its last entry", file: "internal/consensus/raft.go",
		before: "r.View.setLast(last.GetIndex(), last.GetTerm())",
		after:  "r.View.setLast(last.GetIndex(), r.leadership.Term)",
		test:   "TestSim$", in: ".",
	},
	{
		name: "leases run while there is no leader", file: "internal/leaseclock/leaseclock.go",
		before: `t.since = now.Add(graceTime * t.Interval)`,
		after:  `t.since = now.Add(-graceTime * t.Interval)`,
		test:   "TestSim$", in: ".",
	},
	{
		name: "anyone can send requests that are reserved for members", file: "internal/transport/receive.go",
		before: "mux.HandleFunc(pattern, t.forMembers(h))",
		after:  "mux.HandleFunc(pattern, h)",
		test:   "TestOwnHandlersAreForMembers",
	},
	{
		name: "a committed removal can be lost in a crash", file: "internal/storage/log.go",
		before: "!newVote && !commitsChange && len(ents) == 0",
		after:  "!newVote && (commitsChange || !commitsChange) && len(ents) == 0",
		test:   "TestMembershipChangeCommitIsDurable",
	},
	{
		name: "a duplicate of an old change reverts a member's new address", file: "internal/membership/table.go",
		before: "if was != nil && (",
		after:  "if false && (",
		test:   "TestDelayedCopyOfMove", in: ".",
	},
	{
		name: "a batch of a removed member is applied twice", file: "internal/fsm/fsm.go",
		before: "f.members != nil && f.members.IsRemoved(f.batch.Node) || ",
		after:  "",
		test:   "TestBatchOfARemovedMember",
	},
	{
		name: "sending a snapshot to a peer that vanished never times out", file: "internal/transport/transport.go",
		before: "|| late(&p.lastProgress, SnapshotTimeout)",
		after:  "",
		test:   "TestSnapshotToVanishedPeer",
	},
	{
		name: "a received snapshot is not synced to disk", file: "internal/storage/snapfile.go",
		before: `	if err == nil {
		err = f.Sync()
	}
`,
		after: "",
		test:  "TestCrashImages",
	},
	{
		name: "members of two clusters start with the same --cluster", file: "internal/join/check.go",
		before: "		if other != nil {",
		after:  "		if false {",
		test:   "TestStartOrders",
	},
	{
		name: "forcing a new cluster discards uncommitted entries", file: "internal/storage/forcenew.go",
		before: "Commit: new(next.Last())}",
		after:  "Commit: r.Hard.Commit}",
		test:   "TestForceNewCluster$",
	},
	{
		name: "a removed member is not told about its removal", file: "internal/transport/receive.go",
		before: "		if t.Node.Table().WasRemoved(uint64(cluster), uint64(id)) {",
		after:  "		if false {",
		test:   "TestOtherClusters",
	},
	{
		name: "a member with an empty data directory reuses its old ID", file: "internal/join/join.go",
		before: "self.InstanceID != 0 && self.InstanceID != number",
		after:  "false",
		test:   "TestJoinerIsRejected",
	},
	{
		name: "a cluster is created although its members disagree", file: "internal/membership/bootstrap.go",
		before: "!maps.Equal(first, second)",
		after:  "!maps.Equal(second, second)",
		test:   "TestBootstrapInAnyOrder",
	},
	{
		name: "a watch that was closed for being slow skips events when it resumes", file: "internal/watch/watch.go",
		before: "w.end(closing, max(published, w.after))",
		after:  "defer w.end(closing, max(published, w.after)+90)",
		test:   "TestEndedWatchersSkipNothing",
	},
	{
		name: "raft stops while the apply goroutine is busy", file: "internal/wait/backlog.go",
		before: "b.bytes <= b.maxBytes",
		after:  "false",
		test:   "TestSlowApplyKeepsQuorum", in: ".",
	},
	{
		name: "deletes are rejected while memory is low", file: "internal/quota/quota.go",
		before: "case !grows:",
		after:  "case false:",
		test:   "TestCheck",
	},
	{
		name: "deletes do not free disk space", file: "internal/fsm/snapshot.go",
		before: "f.Quota.Data() < f.since.data/2",
		after:  "false",
		test:   "TestDeletesFreeDiskSpace", in: ".",
	},
	{
		name: "a member without data serves stale reads", file: "kvstore.go",
		before: "s.state.Applied.At() == 0",
		after:  "false",
		test:   "TestNoReadsWithoutData",
	},
	{
		name: "a client believes that it holds a lock after it has expired", file: "client/lease.go",
		before: "sent = r.sentAt // otherwise an earlier attempt has created the lease",
		after:  "sent = time.Now()",
		test:   "TestLockEndsInTime",
	},
	{
		name:   "a retried write is reported as not applied, although an earlier attempt may have succeeded",
		file:   "client/send.go",
		before: "if e != nil && unknown && !r.isDefinitive(e.Code) {",
		after:  "if false {",
		test:   "TestWriteIsRetried",
	},
	{
		name: "a client's watch delivers events twice after reconnecting", file: "client/watch.go",
		before: "w.from = change.Revision + 1",
		after:  "w.from = change.Revision",
		test:   "TestWatchResumes",
	},
	{
		name: "a lock is released before its command has ended", file: "internal/cli/run.go",
		before: "		waited()\n",
		after:  "		_ = waited\n",
		test:   "TestProcessCommands", in: "./tests",
	},
	{
		name: "an incomplete backup passes verification", file: "internal/httpd/importline.go",
		before: "if e.items != r.items {",
		after:  "if false {",
		test:   "TestVerifyBackup",
	},
	{
		name: "a restore reuses revisions that clients have seen after the backup", file: "kv/skip.go",
		before: "max(revision+SpareRevisions, now.UnixMicro())",
		after:  "revision + 1",
		test:   "TestSkip",
	},
	{
		name: "new leases have IDs that clients of the lost cluster still renew", file: "kv/skip.go",
		before: "lease := min(to, MaxRestored)",
		after:  "lease := int64(1)",
		test:   "TestSkip",
	},
	{
		name:   "a client of a lost cluster misses changes, because it waits for a revision that a restore skips",
		file:   "internal/etcd/watch.go",
		before: "if w.from > w.delivered+1 && w.from <= st.Delivered {",
		after:  "if false {",
		test:   "TestWatchFromOldCluster",
	},
	{
		name: "a restore applies the limits of the HTTP API", file: "internal/httpd/restore.go",
		before: "entryLimits{kv.MaxKeySize, MaxStoredValue, ",
		after:  "entryLimits{4096, 1 << 20, ",
		test:   "TestRestoreAnything", in: "./internal/etcd",
	},
	{
		name: "a backup replaces an older one before its content is on disk", file: "internal/backup/file.go",
		before: "err = temp.Sync()",
		after:  "_ = temp",
		test:   "TestCrashImages",
	},
	{
		name: "a backup is deleted before the name of the new one is on disk", file: "internal/backup/file.go",
		before: "err := storage.SyncName(path)",
		after:  "err := error(nil)",
		test:   "TestCrashImages",
	},
	{
		name: "an incomplete backup replaces a complete one", file: "internal/backup/file.go",
		before: "readBack(ctx, temp)",
		after:  "end, nil",
		test:   "TestFailedBackup",
	},
	{
		name: "a backup is deleted before the new one is verified", file: "internal/backup/backup.go",
		before: "	end, err := Save(ctx",
		after: `	for ; len(older) >= s.Keep; older = older[1:] {
		_ = os.Remove(filepath.Join(s.Dir, older[0].name))
	}
	end, err := Save(ctx`,
		test: "TestFailedBackup|TestCrashImages",
	},
	{
		name: "a damaged backup is kept instead of a complete one", file: "internal/backup/backup.go",
		before: "i := slices.IndexFunc(older, func(f file) bool { return s.damaged[f.name] })",
		after:  "i := 0",
		test:   "TestLostBackup",
	},
	{
		name: "backups with a time in the future hide that newer ones are missing", file: "internal/backup/backup.go",
		before: "time.Since(f.began) < 0",
		after:  "false",
		test:   "TestWrongClock",
	},
	{
		name: "a member deletes the backups of another cluster", file: "internal/backup/file.go",
		before: "parts[3] == s.owner()",
		after:  "true",
		test:   "TestSharedDirectory",
	},
	{
		name: "a member deletes old backups of a cluster that was set up in the same way", file: "internal/backup/adopt.go",
		before: " && 2*unchanged >= end.Items",
		after:  "",
		test:   "TestAdopt",
	},
	{
		name: "a token for a prefix can access other keys", file: "kv/token.go",
		before: "span.End <= granted.End)",
		after:  "true)",
		test:   "TestTokenIsBoundToItsPrefix",
	},
	{
		name: "a token can read any key in the else branch of a transaction", file: "kv/token.go",
		before: "range slices.Concat(t.Then, t.Else) {",
		after:  "range t.Then {",
		test:   "TestTokenIsBoundToItsPrefix",
	},
	{
		name: "a token can delete any key by revoking its lease", file: "kv/token.go",
		before: "return s.mayUseLease(r, c.By, c.Lease) && s.mayEndLease(r, c.Lease)",
		after:  "return s.mayUseLease(r, c.By, c.Lease)",
		test:   "TestTokenIsBoundToItsPrefix",
	},
	{
		name: "a deleted token works again when a new one has the same name", file: "kv/token.go",
		before: "return t, ok && t.Holder == c.By",
		after:  "return t, ok",
		test:   "TestFirstAndLastToken",
	},
	{
		name: "one token can use all slots", file: "internal/access/slots.go",
		before: "ok = free >= max(reserved, min(limit-1, 1)) && (first || held <= free)",
		after:  "ok = free >= max(reserved, min(limit-1, 1))",
		test:   "TestSlotsAreShared",
	},
	{
		name: "a deleted token can remove members through a member that lags", file: "internal/access/caller.go",
		before: "if err = c.refresh(deadline); err == nil {",
		after:  "if err == nil {",
		test:   "TestDeletedTokenChangesNoMembers", in: "./internal/httpd",
	},
	{
		name: "a read-only transaction reads each key separately", file: "internal/httpd/execute.go",
		before: `		res = v.Txn(command)
		return nil
	})
`,
		after: `		res = v.Txn(command)
		return nil
	})
	if err == nil && res.Txn != nil && len(res.Txn.Ops) > 1 {
		err = s.Read(ctx, ReadOptions{}, false, func(v *kv.View) error {
			copy(res.Txn.Ops[1:], v.Txn(command).Txn.Ops[1:])
			return nil
		})
	}
`,
		test: "TestProcessTransactions$", in: "./tests",
	},
	{
		name: "a blocked stream stays open after its token was deleted", file: "internal/httpd/auth.go",
		before: "			cutter.cut()",
		after:  "",
		test:   "TestStalledStreamEndsWithItsToken",
	},
	{
		name: "a web page can access a member by DNS rebinding", file: "internal/access/access.go",
		before: "if a.Hosts == nil || host == \"\" {",
		after:  "if true {",
		test:   "TestHostIsChecked", in: "./internal/httpd",
	},
	{
		name:   "a request uses the token of the previous one on the same connection",
		file:   "internal/httpd/fastpath/fastpath.go",
		before: "			delete(r.Header, passed[i])",
		after:  "",
		test:   "TestRequestSmuggling", in: "./internal/httpd",
	},
	{
		name: "any certificate from the same CA is accepted as a member", file: "internal/identity/member.go",
		before: "if isServer && cert.",
		after:  "if isServer || cert.",
		test:   "TestOnlyMembers",
	},
	{
		name: "a member's certificate is accepted in the name of any other member", file: "internal/identity/member.go",
		before: "case err != nil || slices.Contains(ids, id):",
		after:  "case err != nil || len(ids) > 0:",
		test:   "TestCertificateBelongsToOneMember",
	},
	{
		name: "a removed member's certificate still works", file: "internal/transport/receive.go",
		before: "		return removedStatus(r), fmt.Errorf(",
		after:  "		_, _ = removedStatus(r), fmt.Errorf(",
		test:   "TestCertificateMustMatchSender",
	},
	{
		name: "a connection outlives the certificate of its client", file: "internal/identity/listener.go",
		before: "if !last.IsZero() {",
		after:  "if false {",
		test:   "TestConnectionEndsWithItsCertificate",
	},
	{
		name: "a client certificate is accepted after its CA was removed", file: "internal/identity/identity.go",
		before: "return err == nil && !slices.ContainsFunc(chain,",
		after:  "_ = err; return !slices.ContainsFunc(chain,",
		test:   "TestTrustEndsWithItsAuthority",
	},
	{
		name: "new commands are used before all members support them", file: "internal/membership/table.go",
		before: "lowest := slices.MinFunc(",
		after:  "lowest := slices.MaxFunc(",
		test:   "TestLevel",
	},
	{
		name: "a delayed announcement resets a member's feature level", file: "internal/membership/table.go",
		before: " || was.Level != old.Level",
		after:  "",
		test:   "TestLevel",
	},
	{
		name: "a member keeps running after the cluster's level exceeded its own", file: "raft.go",
		before: "{ n.fail(join.CheckLevel(n.cfg.Level, t)) }",
		after:  "{ _ = join.CheckLevel }",
		test:   "TestSim$",
	},
	{
		name: "a member applies commands of a higher level than its own", file: "raft.go",
		before: "if n.fatalErr != nil { // this version",
		after:  "if false { // this version",
		test:   "TestUnsupportedLevelStopsMember",
	},
	{
		name: "unauthenticated clients can open any number of gRPC calls", file: "internal/access/memory.go",
		before: "	u.mu.ends[u.mu.next]()",
		after:  "",
		test:   "TestUnauthenticatedCallsAreBounded", in: "./internal/etcd",
	},
	{
		name: "unfinished gRPC calls can use any amount of memory", file: "internal/etcd/conn.go",
		before: "if c.pay(expired, callBytes) != nil",
		after:  "if false",
		test:   "TestUnfinishedCallsAreBounded",
	},
	{
		name: "a client that stops during its TLS handshake blocks others", file: "internal/identity/listener.go",
		before: "if c.shaking {",
		after:  "if false {",
		test:   "TestSilentConnections",
	},
	{
		name: "clients can make a member decode a message with any number of parts", file: "internal/etcd/message.go",
		before: "if *left--; *left < 0 {",
		after:  "if false {",
		test:   "TestMessagesWithManyPartsAreNotDecoded",
	},
	{
		name: "the messages of unauthenticated clients are decoded", file: "internal/etcd/message.go",
		before: "if !needsNoToken {",
		after:  "if false {",
		test:   "TestMessagesOfUnidentifiedClientsAreNotDecoded",
	},
	{
		name: "idle HTTP/2 connections block the port of the etcd API", file: "internal/httpd/listener.go",
		before: "		defer CallEnds(ctx)\n",
		after:  "",
		test:   "TestIdleConnectionsMakeRoom", in: "./internal/etcd",
	},
	{
		name: "the memory for an HTTP/2 request is released before the client has read the response",
		file: "internal/httpd/stream.go", before: "	if s.wrote {", after: "	if false {",
		test: "TestUnreadStreamsAreBounded",
	},
	{
		name: "requests are read from HTTP/2 clients that do not read", file: "internal/httpd/listener.go",
		before: "	if c.http2.Load() {\n		c.writing <- struct{}{}\n		<-c.writing",
		after:  "	if false {\n		c.writing <- struct{}{}\n		<-c.writing",
		test:   "TestReadWaitsForStuckWrite",
	},
	{
		name: "clients of the etcd API that do not read block others", file: "internal/etcd/response.go",
		before: "	if worst == nil {",
		after:  "	if true {",
		test:   "TestUnreadResponses",
	},
	{
		name: "unauthenticated clients can see peer URLs through the etcd API", file: "internal/etcd/cluster.go",
		before: "&pb.Member{Name: m.Name, ClientURLs: m.ClientURLs}",
		after:  "m",
		test:   "TestNoCallWithoutToken",
	},
	{
		name: "a leader whose log entries are lost stays the leader", file: "internal/consensus/stall.go",
		before: "if now.Blocked && d.ticks >= d.next {",
		after:  "if false {",
		test:   "TestStalledFollowers",
	},
	{
		name: "a broken connection for log entries is never replaced", file: "internal/consensus/stall.go",
		before: "d.Peers.Reconnect(id)",
		after:  "_ = id",
		test:   "TestStalledFollowers",
	},
	{
		name: "members without working links pass leadership around every few seconds", file: "internal/consensus/stall.go",
		before: "d.pause = min(max(2*d.pause, minPause), maxPause)",
		after:  "d.pause = minPause",
		test:   "TestLeadershipIsNotPassedAroundForever",
	},
	{
		name: "a member whose writes are never answered is ready", file: "internal/proposal/queue.go",
		before: "!q.mu.unanswered.IsZero() && d > limit",
		after:  "false && d > limit",
		test:   "TestHealthWithoutWrites", in: ".",
	},
	{
		name: "several clients can compact to the same revision", file: "internal/etcd/kv.go",
		before: "if err == nil && res.AlreadyCompacted {",
		after:  "if false {",
		test:   "TestConcurrentCompactions",
	},
	{
		name: "a revision counts as published before its events are queued", file: "internal/watch/watch.go",
		before: "	var cut []*Watcher\n",
		after:  "	h.published.Store(revision)\n	var cut []*Watcher\n",
		test:   "TestDeliveredIsNotAhead",
	},
	{
		name: "watchers miss one revision after a compaction", file: "internal/watch/watch.go",
		before: "if changes.Compacted() >= next {",
		after:  "if changes.Compacted() > next {",
		test:   "TestOneRevisionIsCompacted",
	},
	{
		name: "a progress message has the revision of the store", file: "internal/etcd/watch.go",
		before: `		ws.send(&pb.WatchResponse{Header: ws.s.header(least), WatchId: noWatch})`,
		after: `		h, _ := ws.s.node.History(ws.ctx, httpd.ReadOptions{Stale: true})
		ws.send(&pb.WatchResponse{Header: ws.s.header(h.Revision()), WatchId: noWatch})`,
		test: "TestProgressIsNotAheadOfEvents",
	},
	{
		name: "watches encode events before there is memory for them", file: "internal/etcd/watch.go",
		before: "	if err := ws.out.SendMsg(r); err != nil {",
		after: `	if e, ok := r.(*eventMessage); ok {
		data := e.append(nil)
		defer func() { _ = len(data) }()
	}
	if err := ws.out.SendMsg(r); err != nil {`,
		test: "TestWaitingWatches",
	},
	{
		name: "a watch ends when a large command drops the history", file: "internal/fsm/fsm.go",
		before: "	disk.State.BeforeDrop(f.keepChanges)\n",
		after:  "",
		test:   "TestWatchesOutliveHistory",
	},
	{
		name: "watches lose the last changes before a snapshot", file: "internal/fsm/snapshot.go",
		before: "	f.keepChanges(old.History(), old.Revision())\n",
		after:  "	_ = old\n",
		test:   "TestWatchesOutliveHistory",
	},
	{
		name: "a restore ends all watches", file: "kv/state.go",
		before: "		s.dropHistory(to)\n",
		after:  "",
		test:   "TestBeforeDrop",
	},
	{
		name: "an idle watch cannot resume after a large command", file: "internal/watch/watch.go",
		before: "if compacted <= h.mu.announced {",
		after:  "if true {",
		test:   "TestAnnounce",
	},
	{
		name: "reads through etcd's API are stale", file: "internal/etcd/kv.go",
		before: "o := httpd.ReadOptions{Stale: r.Serializable, Revision: max(r.Revision, 0)}",
		after:  "o := httpd.ReadOptions{Stale: true, Revision: max(r.Revision, 0)}",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "a member that lags rejects a read of a revision that exists", file: "internal/etcd/kv.go",
		before: "h, err := s.node.History(ctx, httpd.ReadOptions{Stale: o.Stale})",
		after:  "h, err := s.node.History(ctx, httpd.ReadOptions{Stale: true})",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "a member that lags rejects a compaction to a revision that exists", file: "internal/etcd/kv.go",
		before: "h, err := s.node.History(ctx, httpd.ReadOptions{})",
		after:  "h, err := s.node.History(ctx, httpd.ReadOptions{Stale: true})",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "a read of an older revision has that revision in its header", file: "internal/etcd/kv.go",
		before: "resp.Header = s.header(cmp.Or(now, v.Revision()))",
		after:  "resp.Header = s.header(v.Revision())",
		test:   "TestRange",
	},
	{
		name: "the memory for a large range is never released", file: "internal/etcd/kv.go",
		before: "defer release()",
		after:  "_ = release",
		test:   "TestLargeRangeReleasesMemory",
	},
	{
		name: "a range omits the key at its maximum create revision", file: "internal/etcd/kv.go",
		before: "e.CreateRevision <= r.MaxCreateRevision",
		after:  "e.CreateRevision < r.MaxCreateRevision",
		test:   "TestRange",
	},
	{
		name: "a put that should keep the lease removes it", file: "internal/etcd/kv.go",
		before: "if !r.PrevKv && !r.IgnoreValue && !r.IgnoreLease {",
		after:  "if !r.PrevKv && !r.IgnoreValue {",
		test:   "TestErrors",
	},
	{
		name: "a range in a transaction is limited before it is filtered", file: "internal/etcd/txn.go",
		before: "case r.Limit > 0 && limitsFirst(r) && !filters(r):",
		after:  "case r.Limit > 0 && limitsFirst(r):",
		test:   "TestRangeInTxn",
	},
	{
		name: "a transaction fails because of an else branch that was not executed", file: "internal/etcd/txn.go",
		before: "if err := missing[1]; err != nil && !res.Txn.Succeeded {",
		after:  "if err := missing[1]; err != nil {",
		test:   "TestErrors",
	},
	{
		name: "a transaction may write a key and then delete it", file: "internal/etcd/txn.go",
		before: "if all.overlaps(t) || t.overlaps(all) {",
		after:  "if all.overlaps(t) {",
		test:   "TestErrors",
	},
	{
		name: "a read before a delete in a transaction has the revision of the delete", file: "internal/etcd/txn.go",
		before: "o.Op == kv.OpPut || o.Deleted > 0",
		after:  "o.Op == kv.OpPut",
		test:   "TestRangeInTxn",
	},
	{
		name: "a member that lags reports a new lease as expired", file: "internal/etcd/lease.go",
		before: "s.node.History(ctx, httpd.ReadOptions{})\n\t\tif err",
		after:  "s.node.History(ctx, httpd.ReadOptions{Stale: true})\n\t\tif err",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "a member that lags omits new leases from the list", file: "internal/etcd/lease.go",
		before: "s.node.Read(ctx, httpd.ReadOptions{}, false,",
		after:  "s.node.Read(ctx, httpd.ReadOptions{Stale: true}, false,",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "a renewal without a leader reports that the lease has expired", file: "internal/etcd/lease.go",
		before: "case !errors.Is(err, errs.LeaseNotFound):",
		after:  "case errors.Is(err, errs.Forbidden):",
		test:   "TestRenewalWithoutLeader",
	},
	{
		name: "a renewal that has failed gets a response with a TTL of 0", file: "internal/etcd/lease.go",
		before: "return responses[:i], err",
		after:  "return responses[:i+1], err",
		test:   "TestRenewalWithoutLeader",
	},
	{
		name: "an expired lease has the TTL of the next one", file: "internal/etcd/lease.go",
		before: "if err != nil || len(page) == 0 || page[0].ID != r.ID {",
		after:  "if err != nil || len(page) == 0 {",
		test:   "TestTimeToLiveIgnoresOtherLeases",
	},
	{
		name: "a long list of leases has duplicates", file: "internal/etcd/lease.go",
		before: "from = l.ID + 1",
		after:  "from = l.ID",
		test:   "TestManyLeases",
	},
	{
		name: "a lease with many keys also lists those of other leases", file: "internal/etcd/lease.go",
		before: "if e.Lease == lease {",
		after:  "if e.Lease != 0 {",
		test:   "TestTimeToLiveIgnoresOtherLeases",
	},
	{
		name: "a snapshot for etcd lacks acknowledged writes", file: "internal/etcd/snapshot.go",
		before: "return s.node.Read(ctx, httpd.ReadOptions{}, true, func(v *kv.View) error {",
		after:  "return s.node.Read(ctx, httpd.ReadOptions{Stale: true}, true, func(v *kv.View) error {",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "a snapshot continues after its token was deleted", file: "internal/etcd/snapshot.go",
		before: "ctx.Err(), c.StillAllowed(),",
		after:  "ctx.Err(), nil,",
		test:   "TestSnapshotEndsWithToken",
	},
	{
		name: "the memory of a canceled watch is never released", file: "internal/etcd/watch.go",
		before: "ws.s.limits.Memory.Streams.Release(ws.c.Holder(), w.memory)",
		after:  "",
		test:   "TestReplayInParts",
	},
	{
		name: "a canceled watch keeps its place in the hub", file: "internal/etcd/watch.go",
		before: "delete(ws.mu.watches, w.id)\n\tws.setWatcher(w, nil)",
		after:  "delete(ws.mu.watches, w.id)\n\t",
		test:   "TestReplayInParts",
	},
	{
		name: "a new watch replaces one whose ID the client has chosen", file: "internal/etcd/watch.go",
		before: "for ws.mu.watches[ws.mu.next] != nil {",
		after:  "for false {",
		test:   "TestChosenWatchIDIsNotAssigned",
	},
	{
		name: "each part of a long replay leaves a watcher in the hub", file: "internal/etcd/watch.go",
		before: "if last < h.Revision() {\n\t\tsub.Close()",
		after:  "if last < h.Revision() {\n\t\t",
		test:   "TestReplayInParts",
	},
	{
		name: "a long replay sends events twice", file: "internal/etcd/watch.go",
		before: "return e.Revision <= last &&",
		after:  "return true &&",
		test:   "TestReplayInParts",
	},
	{
		name:   "a compaction causes a progress notification for a watch that has not begun",
		file:   "internal/etcd/watch.go",
		before: "if st.Announce && w.progress && w.delivered >= w.start {",
		after:  "if st.Announce && w.progress {",
		test:   "TestCompactionBeforeFirstRevision",
	},
	{
		name:   "a watch gets previous values only if another one has requested them",
		file:   "internal/etcd/eventcache.go",
		before: "id := eventID{e.Revision, e.Entry.Key, prev}",
		after:  "id := eventID{e.Revision, e.Entry.Key, false}",
		test:   "TestEventCache",
	},
	{
		name: "a snapshot from during a compaction has a history with gaps", file: "internal/etcdsnap/read.go",
		before: "compacted = max(compacted, int64(binary.BigEndian.Uint64(v)))",
		after:  "compacted = int64(binary.BigEndian.Uint64(v))",
		test:   "TestReadEtcd",
	},
	{
		name:   "the revision of a snapshot decreases if its last change was compacted",
		file:   "internal/etcdsnap/read.go",
		before: "loader, revision := kv.NewLoader(compacted), max(compacted, 1)",
		after:  "loader, revision := kv.NewLoader(compacted), int64(1)",
		test:   "TestReadEtcd",
	},
	{
		name: "a snapshot with a very long lease cannot be read", file: "internal/etcdsnap/read.go",
		before: "ttl := min(l.TTL, int64(kv.MaxTTL/time.Second))",
		after:  "ttl := l.TTL",
		test:   "TestTTLsAreConverted",
	},
	{
		name: "leases in a snapshot for etcd expire early", file: "internal/etcdsnap/write.go",
		before: "seconds := (l.TTL + time.Second - 1) / time.Second",
		after:  "seconds := l.TTL / time.Second",
		test:   "TestTTLsAreConverted",
	},
	{
		name: "etcd reuses revisions that a restore has skipped", file: "internal/etcdsnap/write.go",
		before: "if w.revision < s.Revision() {",
		after:  "if false {",
		test:   "TestLastRecord",
	},
	{
		name: "etcd serves watches from a revision whose deletes are missing", file: "internal/etcdsnap/write.go",
		before: "compacted := revisionKey(min(start+1, s.Revision()), 0)",
		after:  "compacted := revisionKey(min(start, s.Revision()), 0)",
		test:   "TestRoundTrip",
	},
	{
		name:   "a backup that was changed without changing its size counts as complete",
		file:   "internal/backup/backup.go",
		before: "info.Size() == v.info.Size() && info.ModTime().Equal(v.info.ModTime()) {",
		after:  "info.Size() == v.info.Size() && true {",
		test:   "TestChangedBackupIsVerified",
	},
	{
		name: "a backup that was replaced by another file counts as complete", file: "internal/backup/backup.go",
		before: "if f.name == v.name && os.SameFile(info, v.info) &&",
		after:  "if f.name == v.name && true &&",
		test:   "TestChangedBackupIsVerified",
	},
	{
		name: "a backup that is interrupted by a shutdown counts as a failure", file: "internal/backup/backup.go",
		before: "if err != nil && ctx.Err() == nil {",
		after:  "if err != nil {",
		test:   "TestStopIsNotAFailure",
	},
	{
		name:   "old backups are adopted although another cluster may have the same data",
		file:   "internal/backup/backup.go",
		before: "if s.Adopt && len(older) == 0 {",
		after:  "if len(older) == 0 {",
		test:   "TestSharedDirectory",
	},
	{
		name: "a backup with other values is adopted", file: "internal/backup/adopt.go",
		before: "case n.ModRevision != o.ModRevision || !bytes.Equal(n.Value, o.Value):",
		after:  "case n.ModRevision != o.ModRevision && !bytes.Equal(n.Value, o.Value):",
		test:   "TestAdopt",
	},
	{
		name: "a backup that is newer than the data is adopted", file: "internal/backup/adopt.go",
		before: "if err != nil || end.Revision > newEnd.Revision {",
		after:  "if err != nil {",
		test:   "TestAdopt",
	},
	{
		name: "a watch on a member that lags starts in the past", file: "internal/httpd/watch.go",
		before: "c.api.b.Sync(ctx, c.read)",
		after:  "c.api.b.Sync(ctx, ReadOptions{Stale: true})",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "a watch misses changes that are compacted while it subscribes", file: "internal/httpd/watch.go",
		before: "s.subscribe(); err == nil {\n\t\t\t\terr = s.checkFrom(h)",
		after:  "s.subscribe(); err == nil {\n\t\t\t\t",
		test:   "TestCompactionWhileSubscribing",
	},
	{
		name:   "a client skips a revision when it resumes a replay that was refused a watcher",
		file:   "internal/httpd/watch.go",
		before: "s.note(sseOverflow, s.from-1, s.from-1, `,\"overflow\":true`)",
		after:  "s.note(sseOverflow, s.from, s.from-1, `,\"overflow\":true`)",
		test:   "TestReplayWithoutWatcher",
	},
	{
		name: "a long poll starts with a stale read", file: "internal/httpd/watch.go",
		before: "return c.api.b.Get(ctx, key, c.read)",
		after:  "return c.api.b.Get(ctx, key, ReadOptions{Stale: true})",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "an idle HTTP watch is not notified when the history is dropped", file: "internal/httpd/watch.go",
		before: "case !st.Closed && (n == 0 && idle || st.Announce && s.c.opt.progress > 0):",
		after:  "case !st.Closed && (n == 0 && idle || false):",
		test:   "TestWatchProgressAfterCompaction",
	},
	{
		name: "a watch that could not subscribe keeps its slot", file: "internal/httpd/watch.go",
		before: "slots.Release(c.caller.Holder())",
		after:  "",
		test:   "TestReplayWithoutWatcher",
	},
	{
		name: "GET of a lease is stale", file: "internal/httpd/lease.go",
		before: "info, err = c.lease(ctx, id, c.read)",
		after:  "info, err = c.lease(ctx, id, ReadOptions{Stale: true})",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "the list of leases is stale", file: "internal/httpd/lease.go",
		before: "defaultLimit), c.read)",
		after:  "defaultLimit), ReadOptions{Stale: true})",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "a renewal reveals keys that the token must not read", file: "internal/httpd/lease.go",
		before: "info.Keys = c.caller.Readable(now.Keys)",
		after:  "info.Keys = now.Keys",
		test:   "TestRenewalHidesOtherKeys",
	},
	{
		name: "an export lacks acknowledged writes", file: "internal/httpd/export.go",
		before: "c.api.b.Read(ctx, c.read, true",
		after:  "c.api.b.Read(ctx, ReadOptions{Stale: true, Revision: c.read.Revision}, true",
		test:   "TestReadsAreLinearizable",
	},
	{
		name: "an export of an older revision names leases that have ended", file: "internal/httpd/export.go",
		before: "e.Lease = 0",
		after:  "",
		test:   "TestExportWithoutEndedLeases",
	},
	{
		name: "a restore skips only the revisions of its first chunk", file: "internal/httpd/restore.go",
		before: "if im.highest+kv.SpareRevisions > im.floor {",
		after:  "if im.floor == 0 {",
		test:   "TestRestoreWithLateRevision",
	},
	{
		name:   "a restore with a lease ID that a client has chosen cannot be repeated",
		file:   "internal/httpd/restore.go",
		before: "if err != nil && !errors.Is(err, errs.TokenExists) {",
		after:  "if err != nil {",
		test:   "TestRestoreAnything", in: "./internal/etcd",
	},
	{
		name: "a watch resumes after a revision that was too large for it", file: "internal/watch/large.go",
		before: "w.end(false, revision-1)",
		after:  "w.end(false, revision)",
		test:   "TestTooLargeRevision",
	},
	{
		name: "a new watch receives a large revision from before its start", file: "internal/watch/large.go",
		before: "case revision <= w.after, w.noPuts && w.noDeletes:",
		after:  "case false, w.noPuts && w.noDeletes:",
		test:   "TestLargeRevisionBeforeStart",
	},
	{
		name: "a watch that keeps up ends at its third large revision", file: "internal/watch/watcher.go",
		before: "q.large--",
		after:  "",
		test:   "TestManyLargeRevisions",
	},
	{
		name: "a write is acknowledged while members disagree about the data", file: "internal/fsm/fsm.go",
		before: "f.heldReplies = append(f.heldReplies, func(err error) { p.Finish(r, err) })",
		after:  "p.Finish(r, nil)",
		test:   "TestSuspectDataIsReplaced",
	},
	{
		name: "a member with wrong data returns the results of writes", file: "internal/fsm/fsm.go",
		before: "case consistency.Diverged:\n\t\t\tp.Finish(kv.Result{}, errs.CommitTimeout)",
		after:  "case consistency.Diverged:\n\t\t\tp.Finish(r, nil)",
		test:   "TestNoResultsFromWrongData",
	},
	{
		name: "a write that was applied in a snapshot returns an empty result", file: "internal/fsm/fsm.go",
		before: "if r.Duplicate {",
		after:  "if false {",
		test:   "TestWriteInInstalledSnapshot",
	},
	{
		name: "entries are applied after one that has failed", file: "internal/fsm/fsm.go",
		before: "if f.failed {",
		after:  "if false {",
		test:   "TestNoSnapshotAfterAFailure",
	},
	{
		name: "idempotency keys expire only while there are leases", file: "internal/fsm/fsm.go",
		before: "Active: st.Leases()+st.Kept() > 0 || st.NeedsToken()}",
		after:  "Active: st.Leases() > 0 || st.NeedsToken()}",
		test:   "TestClockRunsForIdempotencyKeys",
	},
	{
		name:   "results from suspect data are returned after a snapshot has replaced it",
		file:   "internal/fsm/consistency.go",
		before: "f.setConsistency(consistency.Consistent, errs.CommitTimeout)",
		after:  "f.setConsistency(consistency.Consistent, nil)",
		test:   "TestSuspectDataIsReplaced",
	},
	{
		name:   "watches receive changes of suspect data after a snapshot has replaced it",
		file:   "internal/fsm/consistency.go",
		before: "f.View.Watches.Discard() // changes",
		after:  " // changes",
		test:   "TestSuspectDataIsReplaced",
	},
	{
		name: "a member with wrong data keeps sending its snapshot", file: "internal/fsm/consistency.go",
		before: "f.WithdrawSnapshot()",
		after:  "",
		test:   "TestDivergenceDuringSnapshot",
	},
	{
		name: "a snapshot is written while members disagree about the data", file: "internal/fsm/snapshot.go",
		before: "f.View.Consistency.Load() != consistency.Consistent",
		after:  "f.View.Consistency.Load() == consistency.Diverged",
		test:   "TestSuspectDataIsReplaced",
	},
	{
		name: "a snapshot is recorded although its data turned out to be wrong", file: "internal/fsm/snapshot.go",
		before: "case err == nil && f.View.Consistency.Load() == consistency.Diverged:",
		after:  "case false:",
		test:   "TestDivergenceDuringSnapshot",
	},
	{
		name: "a postponed snapshot is not retried", file: "internal/fsm/snapshot.go",
		before: "f.since.entries = max(f.since.entries, f.Config.SnapshotEntries)",
		after:  "",
		test:   "TestPostponedSnapshotIsRetried",
	},
	{
		name: "recovery uses the terms that peers reported before it began", file: "internal/recovery/recovery.go",
		before: "p.answer = nil",
		after:  "_ = p",
		test:   "TestFalseAlarm", in: "./internal/consensus",
	},
	{
		name:   "recovery ignores a term that only a peer's memory of this member shows",
		file:   "internal/recovery/recovery.go",
		before: "term, enough = max(term, a.Term, a.Start.Remembered.Promised.Term), true",
		after:  "term, enough = max(term, a.Term), true",
		test:   "TestTermOfRememberedPromise",
	},
	{
		name: "a leader of another term can declare a recovery unnecessary", file: "internal/recovery/recovery.go",
		before: "denied := p.Match != nil && p.Term == r.claimed && p.Match[r.member] <= own.Last",
		after:  "denied := p.Match != nil && p.Match[r.member] <= own.Last",
		test:   "TestFalseAlarm", in: "./internal/consensus",
	},
	{
		name: "a delayed message makes a peer forget an acknowledged entry", file: "internal/recovery/recovery.go",
		before: "now.Term == old.Term && now.Index >= old.Index",
		after:  "now.Term == old.Term",
		test:   "TestDelayedQuery",
	},
	{
		name: "votes of a peer still count after it has reported its recovery", file: "internal/recovery/recovery.go",
		before: "p.heldVote, p.trustedUntil = nil, 0",
		after:  "p.heldVote, p.trustedUntil = nil, p.trustedUntil",
		test:   "TestRecoveringPeerIsNotTrusted",
	},
	{
		name: "a lease that was renewed once is renewed with every tick", file: "internal/leaseclock/leaseclock.go",
		before: "t.renewed = nil\n\treturn tick, true",
		after:  "\n\treturn tick, true",
		test:   "TestRenewals",
	},
	{
		name:   "a lease starts early if two of raft's ticks come in quick succession",
		file:   "internal/leaseclock/leaseclock.go",
		before: "if now.Sub(t.notedAt) >= t.Interval*3/4 {",
		after:  "if true {",
		test:   "TestSeenLagsBehind",
	},
	{
		name: "leases are renewed in memory before all members support it", file: "internal/replica/replica.go",
		before: "level < renew.Level()",
		after:  "level < renew.Level()-1",
		test:   "TestKeepAliveInMemory",
	},
	{
		name: "a lease is renewed in memory although a pending tick ends it", file: "internal/replica/replica.go",
		before: "return r.State.KeepAliveInMemory(c, r.TickAhead)",
		after:  "return r.State.KeepAliveInMemory(c, 0)",
		test:   "TestKeepAliveInMemory",
	},
	{
		name: "a watch misses the events of a revision that spans several pages", file: "kv/segment.go",
		before: "s.pages[i].revision >= revision",
		after:  "s.pages[i].revision > revision",
		test:   "TestRevisionOnSeveralPages",
	},
	{
		name: "clones of a segment overwrite each other's pages", file: "kv/segment.go",
		before: "slices.Clip(s.pages)",
		after:  "s.pages",
		test:   "TestSegmentClonesHaveTheirOwnPages",
	},
	{
		name: "a revision is split between two segments", file: "kv/archive.go",
		before: "if e.revision > a.last.last && a.isComplete(&a.last) {",
		after:  "if a.isComplete(&a.last) {",
		test:   "TestRoundTrip", in: "./internal/etcdsnap",
	},
	{
		name: "the history of a key includes compacted revisions", file: "kv/history.go",
		before: "for _, e := range slices.Backward(h.archive.segment(i).ofKey(key, h.compacted+1)) {",
		after:  "for _, e := range slices.Backward(h.archive.segment(i).ofKey(key, 0)) {",
		test:   "TestCompactionWithinSegment",
	},
	{
		name: "the leader does not record a renewal that was acknowledged", file: "kvstore.go",
		before: "if err := s.node.linearize(ctx, c.Lease); err != nil {",
		after:  "if err := s.node.linearize(ctx, 0); err != nil {",
		test:   "TestRenewalInMemory",
	},
	{
		name: "watches receive changes while members disagree about the data", file: "kvstore.go",
		before: "continue // there is another",
		after:  " // there is another",
		test:   "TestWatchesWaitForAgreement",
	},
	{
		name: "the store reads leases without asking the leader", file: "kvstore.go",
		before: "s.Sync(ctx, o); err != nil {\n\t\treturn nil, false",
		after:  "s.Sync(ctx, httpd.ReadOptions{Stale: true}); err != nil {\n\t\treturn nil, false",
		test:   "TestReadsWaitForRaft",
	},
	{
		name: "the store reads the history without asking the leader", file: "kvstore.go",
		before: "s.Sync(ctx, o); err != nil {\n\t\treturn kv.History{}",
		after:  "s.Sync(ctx, httpd.ReadOptions{Stale: true}); err != nil {\n\t\treturn kv.History{}",
		test:   "TestReadsWaitForRaft",
	},
	{
		name: "a renewal that the leader may have recorded is reported as not applied", file: "kvstore.go",
		before: `return kv.Result{}, fmt.Errorf("%w: %w", errs.CommitTimeout, err)`,
		after:  "return kv.Result{}, err",
		test:   "TestRenewalInMemory",
	},
	{
		name: "a progress message is older than an event of its watch", file: "internal/etcd/watch.go",
		before: "if least == most {",
		after:  "if least <= most {",
		test:   "TestProgressIsNotBehindEvents",
	},
	{
		name: "a snapshot with an invalid segment is loaded", file: "kv/snapshot.go",
		before: "s.history.archive.check(s.revision), ",
		after:  "",
		test:   "TestInvalidSegments",
	},
	{
		name: "a snapshot with an event of an unknown key is loaded", file: "kv/snapshot.go",
		before: `if e.prev == "" && next == "" {`,
		after:  "if false {",
		test:   "TestEventOfUnknownKey",
	},
	{
		name: "a member that is cut off answers read-only transactions", file: "internal/httpd/execute.go",
		before: "s.Read(ctx, ReadOptions{}, false,",
		after:  "s.Read(ctx, ReadOptions{Stale: true}, false,",
		test:   "TestProcessTransactionsPartitioned", in: "./tests",
	},
	{
		name: "a watch that has not begun gets progress notifications", file: "internal/etcd/watch.go",
		before: "!ws.pump(w) && w.delivered >= w.start {",
		after:  "!ws.pump(w) {",
		test:   "TestIdleProgress",
	},
	{
		name: "a transaction reads each key at another revision", file: "internal/httpd/execute.go",
		before: `	err := s.Read(ctx, ReadOptions{}, false, func(v *kv.View) error {
		res = v.Txn(command)
		return nil
	})
`,
		after: `	var err error
	for i := range command.Txn.Then {
		err = s.Read(ctx, ReadOptions{}, false, func(v *kv.View) error {
			if r := v.Txn(command); i == 0 {
				res = r
			} else {
				res.Txn.Ops[i] = r.Txn.Ops[i]
			}
			return nil
		})
	}
`,
		test: "TestTxnReadsOneRevision",
	},
}
