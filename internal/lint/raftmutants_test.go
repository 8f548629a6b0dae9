package lint

// raftMutants are bugs in raft and membership.
var raftMutants = []mutant{
	{
		name: "a removal counts connected members that do not respond", file: "internal/consensus/members.go",
		before: "return r.tracker.answered[id] > c.readSentBefore",
		after:  "return r.tracker.alive(id)",
		test:   "TestRemovalNeedsResponsiveQuorum", in: ".",
	},
	{
		name:   "the promotion of a learner depends on the number of entries that it lacks, not on its delay",
		file:   "internal/consensus/peers.go",
		before: "pr.Match >= t.past[0]",
		after:  "pr.Match+32 >= t.View.Last.Load()",
		test:   "TestCaughtUp",
	},
	{
		name: "a batch that raft dropped is never proposed again", file: "internal/consensus/propose.go",
		before: "	if err := p.Node.Propose(b.Data); err != nil {",
		after: `	b.Tried = p.attempt()
	if err := p.Node.Propose(b.Data); err != nil {`,
		test: "TestDroppedReproposalIsRepeated", in: ".",
	},
	{
		name: "the only voter leads while it is recovering", file: "internal/consensus/raft.go",
		before: "r.isSoleVoter() && !r.recovery.Active()",
		after:  "r.isSoleVoter()",
		test:   "TestSoleVoterDoesNotLeadDuringRecovery",
	},
	{
		name: "a follower acknowledges entries before they are synced", file: "internal/consensus/raft.go",
		before: "	out.Messages = append(r.Acks(), early...)",
		after:  "	out.Messages = slices.Concat(r.Acks(), early, late)",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a new leader serves reads before it has committed an entry in its term", file: "internal/consensus/raft.go",
		before: "		return c.leadership.committedTerm == c.leadership.Term",
		after:  "		return true",
		test:   "TestOwnReadWaitsForTheTerm",
	},
	{
		name: "an isolated leader does not step down", file: "internal/consensus/raft.go",
		before: "		CheckQuorum:               true,",
		after:  "		CheckQuorum:               false,",
		test:   "TestProcessChaos", in: "./tests",
	},
	{
		name: "a member reports the current term as that of its last entry", file: "internal/consensus/raft.go",
		before: "r.View.setLast(last.GetIndex(), last.GetTerm())",
		after:  "r.View.setLast(last.GetIndex(), r.leadership.Term)",
		test:   "TestLastTerm",
	},
	{
		name: "a read accepts the index of a leader that knows fewer commits than this member", file: "internal/consensus/reads.go",
		before: "if s.Index < b.Committed {",
		after:  "if false {",
		test:   "TestReadFromOutdatedLeader", in: ".",
	},
	{
		name: "a read is served before its index is applied", file: "internal/consensus/reads.go",
		before: "		r.Applied.Call(s.Index, func() {",
		after:  "		r.Applied.Call(0, func() {",
		test:   "TestSim$", in: ".",
	},
	{
		name: "a member does not report its unapplied removal", file: "internal/consensus/recovery.go",
		before: " || c.Op == membership.OpRemove && c.Member.ID == r.Config.ID",
		after:  "",
		test:   "TestUnappliedChangeIsReported",
	},
	{
		name:   "peers cannot tell that a follower has lost acknowledged entries",
		file:   "internal/consensus/recovery.go",
		before: "p.Index = acked.index",
		after:  "p.Index = 0",
		test:   "TestPromiseIsReported",
	},
	{
		name: "a leader that has lost entries continues to lead", file: "internal/consensus/recovery.go",
		before: "r.skipTerms(st.GetTerm())",
		after:  "r.skipTerms(0)",
		test:   "TestRolledBackLeaderStepsDown",
	},
	{
		name: "a recovering member follows the leader of an old term", file: "internal/consensus/recovery.go",
		before: "r.skipTerms(todo.SkipTerm)",
		after:  "r.skipTerms(0)",
		test:   "TestRecoveryLeavesOldTerms",
	},
	{
		name: "a member does not report an unapplied promotion", file: "internal/consensus/recovery.go",
		before: "c.Op == membership.OpPromote || ",
		after:  "",
		test:   "TestUnappliedChangeIsReported",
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
		name: "after a restart, a member trusts the leader about what it had acknowledged", file: "internal/consensus/step.go",
		before: "m.GetCommit() > known && !r.recovery.HasAnswered(m.GetFrom())",
		after:  "false",
		test:   "TestMessagesThatNeedState",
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
		name: "a request to take over leadership is lost", file: "internal/consensus/step.go",
		before: "st.Applied < st.GetCommit() && r.Node.HasReady()",
		after:  "false && st.Applied < st.GetCommit()",
		test:   "TestMessagesThatNeedState",
	},
	{
		name: "a follower commits entries that it does not have", file: "internal/consensus/step.go",
		before: "	if m.GetCommit() > r.View.Last.Load() && m.GetTerm() >= r.leadership.Term {",
		after:  "	if false {",
		test:   "TestMessagesThatNeedState",
	},
	{
		name: "members of two clusters start with the same --cluster", file: "internal/join/check.go",
		before: "		if other != nil {",
		after:  "		if false {",
		test:   "TestStartOrders",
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
		name: "the ID of a removed member can be reused", file: "internal/membership/table.go",
		before: `	if m.IsRemoved(x.ID) {
		return fmt.Errorf("%w: ID %d was removed; choose`,
		after: `	if false {
		return fmt.Errorf("%w: ID %d was removed; choose`,
		test: "TestApply",
	},
	{
		name: "a member that was rolled back trusts a single peer about its earlier votes",
		file: "internal/membership/table.go", in: ".",
		before: "return n > len(m.Voters())/2",
		after:  "return n > 0",
		test:   "TestTooFewVoters",
	},
	{
		name: "a duplicate of an old change reverts a member's new address", file: "internal/membership/table.go",
		before: "if was != nil && (",
		after:  "if false && (",
		test:   "TestDelayedCopyOfMove", in: ".",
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
		name: "a heartbeat with an invalid context is accepted", file: "internal/messages/check.go",
		before: "return len(c) == 0 || len(c) == 8",
		after:  "return true",
		test:   "TestRejectedMessages", in: "./internal/consensus",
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
		name: "batches wait even if the followers are far away", file: "internal/proposal/batchdelay.go",
		before: "!g.Latency.IsHigh() && ",
		after:  "",
		test:   "TestSlowCommitsDelayNoProposals", in: "./internal/consensus",
	},
	{
		name: "a timeout reports not_applied for a command that may still be applied", file: "internal/proposal/proposal.go",
		before: `		return kv.Result{}, errs.CommitTimeout`,
		after:  `		return kv.Result{}, errs.NotProposed`,
		test:   "TestAbandon",
	},
	{
		name: "an applied batch is queued again", file: "internal/proposal/queue.go",
		before: "if q.removeOpen(b.seq) == nil {",
		after:  "if q.removeOpen(b.seq); false {",
		test:   "TestAppliedBatchIsNotRequeued",
	},
	{
		name: "a write in a snapshot is proposed again with a new incarnation", file: "internal/proposal/queue.go",
		before: " && b.seq > q.seqAtSnapshot.Load()",
		after:  "",
		test:   "TestSupersededWriteInSnapshot", in: "./internal/fsm",
	},
	{
		name: "a reverted process reuses batch sequence numbers", file: "internal/proposal/queue.go",
		before: " || latest.Incarnation == own && latest.Seq > q.seq.Load()",
		after:  "",
		test:   "TestBatchesFromBeforeRevert", in: "./internal/fsm",
	},
	{
		name: "a write gets the result of a batch from before a rollback", file: "internal/proposal/queue.go",
		before: "!bytes.Equal(own.Data, data)",
		after:  "bytes.Equal(nil, data)",
		test:   "TestBatchesFromBeforeRevert", in: "./internal/fsm",
	},
	{
		name: "a member whose writes are never answered is ready", file: "internal/proposal/queue.go",
		before: "!q.mu.unanswered.IsZero() && d > limit",
		after:  "false && d > limit",
		test:   "TestHealthWithoutWrites", in: ".",
	},
	{
		name: "two ReadIndex requests have the same ID", file: "internal/readindex/readindex.go",
		before: `rand.Read(ctx)`,
		after:  `rand.Read(ctx[:0])`,
		test:   "TestLostRequestIsRetried",
	},
	{
		name: "a former sole voter ends its recovery", file: "internal/recovery/recovery.go",
		before: " && !own.SoleVoter",
		after:  "",
		test:   "TestFormerSoleVoterKeepsRecovering",
	},
	{
		name: "catching up hides a rollback", file: "internal/recovery/recovery.go",
		before: " || r.lackedAtStart(s.Remembered)",
		after:  "",
		test:   "TestCatchingUpHidesNothing",
	},
	{
		name: "recovery overlooks the other voter's outdated table", file: "internal/recovery/recovery.go",
		before: " || !slices.Equal(a.Members.Voters(), t.Voters())",
		after:  "",
		test:   "TestResponsesDetermineTerm",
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
		name: "recovery uses the terms that peers reported before it began", file: "internal/recovery/recovery.go",
		before: "p.answer = nil",
		after:  "_ = p",
		test:   "TestFalseAlarm", in: "./internal/consensus",
	},
	{
		name:   "recovery ignores a term that only a peer's memory of this member shows",
		file:   "internal/recovery/recovery.go",
		before: "max(term, a.Term, a.Start.Remembered.Promised.Term)",
		after:  "max(term, a.Term)",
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
		name: "an outdated table with two voters ends a recovery", file: "internal/recovery/recovery.go",
		before: "newest == nil || a.Members.NewerThan(newest)",
		after:  "true",
		test:   "TestResponsesDetermineTerm",
	},
	{
		name: "one of two voters ends recovery during a promotion", file: "internal/recovery/recovery.go",
		before: " || r.isPair(newest) && !r.otherVotersAgree(newest)",
		after:  "",
		test:   "TestResponsesDetermineTerm",
	},
	{
		name: "recovery ends even though the leader confirms lost entries", file: "internal/recovery/recovery.go",
		before: " && p.Match[r.member] <= own.Last",
		after:  "",
		test:   "TestResponsesDetermineTerm",
	},
	{
		name: "a recovering member grants a vote that was waiting", file: "internal/recovery/recovery.go",
		before: "if !r.Active() && !s.Recovering {",
		after:  "if !s.Recovering {",
		test:   "TestHeldVoteIsDroppedByRecovery",
	},
	{
		name: "a member starts a recovery because a leader has replaced its entries", file: "internal/recovery/recovery.go",
		before: "m.Promised == p.sent || ",
		after:  "",
		test:   "TestReplacedEntriesAreNotLost",
	},
	{
		name: "peers forget a lost start before the rollback is saved", file: "internal/recovery/recovery.go",
		before: "if r.term.Load() == r.saved { // otherwise",
		after:  "if true { // otherwise",
		test:   "TestLostStartIsConfirmedAfterSave",
	},
	{
		name: "a member mistakes its earlier starts for another process", file: "raft.go",
		before: "if n.proposals.IncarnationUsed() {",
		after:  "if true {",
		test:   "TestDuplicateMember",
	},
	{
		name: "waiting requests do not wake up the raft loop", file: "raft.go",
		before: "		if n.raft.Busy() {",
		after:  "		if false {",
		test:   "TestEveryRequestIsAnswered",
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
}
