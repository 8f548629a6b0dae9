package lint

// operationMutants are bugs in backups, the mirror and other tools for operators.
var operationMutants = []mutant{
	{
		name: "a member deletes old backups of a cluster that was set up in the same way", file: "internal/backup/adopt.go",
		before: " && 2*unchanged >= end.Items",
		after:  "",
		test:   "TestAdopt",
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
		name: "a member deletes the backups of another cluster", file: "internal/backup/file.go",
		before: "parts[3] == s.owner()",
		after:  "true",
		test:   "TestSharedDirectory",
	},
	{
		name: "a lock is released before its command has ended", file: "internal/cli/run.go",
		before: "		waited()\n",
		after:  "		_ = waited\n",
		test:   "TestProcessCommands", in: "./tests",
	},
	{
		name: "pontoon demo does not notice that a write was lost", file: "internal/demo/counter.go",
		before: "if newest < c.revision {",
		after:  "if false {",
		test:   "TestCounter",
	},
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
		name: "the mirror stops when its login expires", file: "internal/mirror/cluster.go",
		before: "c.endpoint.User != \"\" && isAny(",
		after:  "false && isAny(",
		test:   "TestMirrorLoginExpires", in: "./internal/etcd",
	},
	{
		name: "the mirror compares only the first page of keys", file: "internal/mirror/compare.go",
		before: "if !page.More {",
		after:  "if true {",
		test:   "TestMirrorErrors", in: "./internal/etcd",
	},
	{
		name: "the mirror keeps renewing a lease that has ended", file: "internal/mirror/leases.go",
		before: "if resp.TTL <= 0 {",
		after:  "if resp.TTL < 0 {",
		test:   "TestRenewDue",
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
		name: "the mirror does not report failed lease renewals", file: "internal/mirror/leases.go",
		before: "err != nil && !failing &&",
		after:  "err == nil && !failing && false &&",
		test:   "TestMirrorReportsFailedRenewals", in: "./internal/etcd",
	},
	{
		name: "the mirror finishes without being stopped", file: "internal/mirror/mirror.go",
		before: "caughtUp && m.stopping() && ",
		after:  "caughtUp && ",
		test:   "TestMirrorKeepsRunning", in: "./internal/etcd",
	},
	{
		name: "the mirror finishes although the source has changed again", file: "internal/mirror/mirror.go",
		before: "lastWrite, m.result = ticks, nil",
		after:  "lastWrite = ticks",
		test:   "TestMirrorLateChange", in: "./internal/etcd",
	},
	{
		name: "the mirror ignores the cancellation of its watch", file: "internal/mirror/watch.go",
		before: "case resp.Canceled:",
		after:  "case false:",
		test:   "TestWatchEndsWithoutGap",
	},
	{
		name: "the mirror keeps requesting a compacted revision", file: "internal/mirror/watch.go",
		before: "case resp.CompactRevision != 0:",
		after:  "case resp.CompactRevision < 0:",
		test:   "TestWatchEndsWithoutGap",
	},
	{
		name: "the mirror's queue is not limited by bytes", file: "internal/mirror/watch.go",
		before: "return min(n, maxWaitingBytes)",
		after:  "return min(n, 1)",
		test:   "TestWaitingRevisionsAreLimited",
	},
	{
		name: "deletes are rejected while memory is low", file: "internal/quota/quota.go",
		before: "case !grows:",
		after:  "case false:",
		test:   "TestCheck",
	},
	{
		name: "raft stops while the apply goroutine is busy", file: "internal/wait/backlog.go",
		before: "b.bytes <= b.maxBytes",
		after:  "false",
		test:   "TestSlowApplyKeepsQuorum", in: ".",
	},
}
