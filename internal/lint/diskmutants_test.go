package lint

// diskMutants are bugs in storage and in the network code between members.
var diskMutants = []mutant{
	{
		name: "a client certificate is accepted after its CA was removed", file: "internal/identity/identity.go",
		before: "return err == nil && !slices.ContainsFunc(chain,",
		after:  "_ = err; return !slices.ContainsFunc(chain,",
		test:   "TestTrustEndsWithItsAuthority",
	},
	{
		name: "a connection outlives the certificate of its client", file: "internal/identity/listener.go",
		before: "if !last.IsZero() {",
		after:  "if false {",
		test:   "TestConnectionEndsWithItsCertificate",
	},
	{
		name: "a client that stops during its TLS handshake blocks others", file: "internal/identity/listener.go",
		before: "if c.shaking {",
		after:  "if false {",
		test:   "TestSilentConnections",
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
		name: "entries after a hole in the log are ignored", file: "internal/storage/file_linux.go",
		before: "errors.Is(err, unix.ENXIO) {",
		after:  "errors.Is(err, unix.ENXIO) || end > 0 {",
		test:   "TestHoleInLogIsDamage",
	},
	{
		name: "a disk without free inodes is treated as having space", file: "internal/storage/filesystem_unix.go",
		before: "if st.Files == 0 || st.Ffree >= minFreeInodes {",
		after:  "if true {",
		test:   "TestLongDiskFull", in: "./tests",
	},
	{
		name: "a removed member can form a new cluster", file: "internal/storage/forcenew.go",
		before: "index > r.Hard.GetCommit() && raftconf",
		after:  "raftconf",
		test:   "TestForceNewClusterDuringRemoval",
	},
	{
		name: "forcing a new cluster discards uncommitted entries", file: "internal/storage/forcenew.go",
		before: "Commit: new(next.Last())}",
		after:  "Commit: r.Hard.Commit}",
		test:   "TestForceNewCluster$",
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
		name: "the log record of a snapshot is deleted while the snapshot is still needed", file: "internal/storage/log.go",
		before: `ReleaseLockTo(index)`,
		after:  `ReleaseLockTo(index+2)`,
		test:   "TestEitherSnapshotIsEnough",
	},
	{
		name: "a committed removal can be lost in a crash", file: "internal/storage/log.go",
		before: "!newVote && !commitsChange && len(ents) == 0",
		after:  "!newVote && (commitsChange || !commitsChange) && len(ents) == 0",
		test:   "TestMembershipChangeCommitIsDurable",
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
		name: "a member recovers without knowing in which terms it has voted", file: "internal/storage/recovery.go",
		before: " || d.mark.term == 0",
		after:  "",
		test:   "TestCheckRecovery",
	},
	{
		name: "a restart during recovery discards an intact log", file: "internal/storage/recovery.go",
		before: "a == nil || a.Moved || err != nil",
		after:  "a == nil || err != nil",
		test:   "TestRecoveryEndsAtStart",
	},
	{
		name: "two starts of a member have the same incarnation", file: "internal/storage/smallfiles.go",
		before: `	case d.Exists():`,
		after:  `	case false:`,
		test:   "TestIncarnationsIncrease",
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
		name: "the name of an existing snapshot is not synced", file: "internal/storage/snapfile.go",
		before: `		err = os.Remove(f.Name())
	} else {`,
		after: `		return os.Remove(f.Name())
	} else {`,
		test: "TestCrashImages",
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
		name: "two starts have the same incarnation if the clock shows the same time", file: "internal/storage/starts.go",
		before: "return next + random%(1<<16)",
		after:  "return next + random%1",
		test:   "TestIncarnationsAreUnique",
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
		name: "the name of a new data directory is not synced", file: "internal/storage/storage.go",
		before: `	return SyncName(dir)`,
		after:  `	return nil`,
		test:   "TestCrashImages",
	},
	{
		name: "a log that lacks synced entries is treated as an interrupted write", file: "internal/storage/synced.go",
		before: `	case c.writes < m.writes:`,
		after:  `	case false:`,
		test:   "TestDamageIsDetected|TestIncompleteWriteIsRepaired|TestTruncatedLog",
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
		name: "a leader with an unknown address gets no responses", file: "internal/transport/receive.go",
		before: "unknown >= maxUnknownPeers",
		after:  "unknown >= 0",
		test:   "TestResponsesToUnknownPeer",
	},
	{
		name: "a peer can send a rejected request arbitrarily slowly", file: "internal/transport/receive.go",
		before: `defer func() { readUntil(b.conn, time.Now().Add(RequestTimeout/10)) }()`,
		after:  `defer func() {}()`,
		test:   "TestSlowPeers",
	},
	{
		name: "anyone can send requests that are reserved for members", file: "internal/transport/receive.go",
		before: "mux.HandleFunc(pattern, t.forMembers(h))",
		after:  "mux.HandleFunc(pattern, h)",
		test:   "TestOwnHandlersAreForMembers",
	},
	{
		name: "a removed member is not told about its removal", file: "internal/transport/receive.go",
		before: "		if t.Node.Table().WasRemoved(uint64(cluster), uint64(id)) {",
		after:  "		if false {",
		test:   "TestOtherClusters",
	},
	{
		name: "a removed member's certificate still works", file: "internal/transport/receive.go",
		before: "		return removedStatus(r), fmt.Errorf(",
		after:  "		_, _ = removedStatus(r), fmt.Errorf(",
		test:   "TestCertificateMustMatchSender",
	},
	{
		name: "a connection to a peer that stopped responding is never replaced", file: "internal/transport/transport.go",
		before: "late(&p.waitingSince, PeerTimeout) || ",
		after:  "",
		test:   "TestReconnectToSilentPeer",
	},
	{
		name: "removing a peer that hangs blocks all messages", file: "internal/transport/transport.go",
		before: `	t.running.Go(l.Stop)`,
		after:  `	l.Stop()`,
		test:   "TestRemovalOfHungPeer",
	},
	{
		name: "sending a snapshot to a peer that vanished never times out", file: "internal/transport/transport.go",
		before: "|| late(&p.lastProgress, SnapshotTimeout)",
		after:  "",
		test:   "TestSnapshotToVanishedPeer",
	},
}
