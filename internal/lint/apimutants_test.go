package lint

// apiMutants are bugs in the APIs and the Go client.
var apiMutants = []mutant{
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
		name: "a membership change waits forever for a leader that hangs", file: "httpapi.go",
		before: "case <-changed: // the former leader may hang",
		after: `case <-changed:
		return <-response`,
		test: "TestRequestIsSentToNextLeader",
	},
	{
		name: "a web page can access a member by DNS rebinding", file: "internal/access/access.go",
		before: "if a.Hosts == nil || host == \"\" {",
		after:  "if true {",
		test:   "TestHostIsChecked", in: "./internal/httpd",
	},
	{
		name: "a deleted token can remove members through a member that lags", file: "internal/access/caller.go",
		before: "if err = c.refresh(deadline); err == nil {",
		after:  "if err == nil {",
		test:   "TestDeletedTokenChangesNoMembers", in: "./internal/httpd",
	},
	{
		name: "unauthenticated clients can open any number of gRPC calls", file: "internal/access/memory.go",
		before: "	u.mu.ends[u.mu.next]()",
		after:  "",
		test:   "TestUnauthenticatedCallsAreBounded", in: "./internal/etcd",
	},
	{
		name: "one token can use all slots", file: "internal/access/slots.go",
		before: "ok = free >= max(reserved, min(limit-1, 1)) && (first || held <= free)",
		after:  "ok = free >= max(reserved, min(limit-1, 1))",
		test:   "TestSlotsAreShared",
	},
	{
		name: "unauthenticated clients can see peer URLs through the etcd API", file: "internal/etcd/cluster.go",
		before: "&pb.Member{Name: m.Name, ClientURLs: m.ClientURLs}",
		after:  "m",
		test:   "TestNoCallWithoutToken",
	},
	{
		name: "unfinished gRPC calls can use any amount of memory", file: "internal/etcd/conn.go",
		before: "if c.pay(expired, callBytes) != nil",
		after:  "if false",
		test:   "TestUnfinishedCallsAreBounded",
	},
	{
		name:   "a watch gets previous values only if another one has requested them",
		file:   "internal/etcd/eventcache.go",
		before: "id := eventID{e.Revision, e.Entry.Key, prev}",
		after:  "id := eventID{e.Revision, e.Entry.Key, false}",
		test:   "TestEventCache",
	},
	{
		name: "several clients can compact to the same revision", file: "internal/etcd/kv.go",
		before: "if err == nil && res.AlreadyCompacted {",
		after:  "if false {",
		test:   "TestConcurrentCompactions",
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
		name: "a RangeStream message can be of any size", file: "internal/etcd/kv.go",
		before: " && size < chunkBytes {",
		after:  " {",
		test:   "TestRangeStreamSplitsLargeValues",
	},
	{
		name: "a copied lease has a shorter TTL", file: "internal/etcd/lease.go",
		before: "(l.TTL + time.Second - 1)",
		after:  "l.TTL",
		test:   "TestMirrorLeases", in: "./internal/etcd",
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
		name: "a message is decoded without memory for its parts", file: "internal/etcd/message.go",
		before: "r == nil || parts < freeParts",
		after:  "true",
		test:   "TestMessagesAreNotDecodedWithoutMemory",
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
		name: "clients of the etcd API that do not read block others", file: "internal/etcd/response.go",
		before: "	if worst == nil {",
		after:  "	if true {",
		test:   "TestUnreadResponses",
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
		name: "a comparison of a range checks only its first key", file: "internal/etcd/txn.go",
		before: "if len(c.RangeEnd) > 0 {",
		after:  "if false {",
		test:   "TestTxn$",
	},
	{
		name: "nested transactions may have any number of operations", file: "internal/etcd/txn.go",
		before: " || *total > maxTxnTotal {",
		after:  " {",
		test:   "TestTxnChecks",
	},
	{
		name: "a transaction reserves no memory for its execution", file: "internal/etcd/txn.go",
		before: "if cost.Low() {",
		after:  "if true {",
		test:   "TestTxnMemory",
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
		name:   "a client of a lost cluster misses changes, because it waits for a revision that a restore skips",
		file:   "internal/etcd/watch.go",
		before: "if w.from > w.delivered+1 && w.from <= st.Delivered {",
		after:  "if false {",
		test:   "TestWatchFromOldCluster",
	},
	{
		name: "a replay sends the events of other keys", file: "internal/etcd/watch.go",
		before: "(!w.filter.Wants(&e) || yield(&e))",
		after:  "yield(&e)",
		test:   "TestWatchFilters",
	},
	{
		name: "a watch holds back events until the next change", file: "internal/etcd/watch.go",
		before: "return st.More || st.Cut",
		after:  "return st.Cut",
		test:   "TestWatchEmptiesQueue",
	},
	{
		name: "a watch that requires a leader ends even though there is one", file: "internal/etcd/watch.go",
		before: "if s.node.Leader() != 0 || !callOf",
		after:  "if !callOf",
		test:   "TestWatchSurvivesElection",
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
		name: "a progress message is older than an event of its watch", file: "internal/etcd/watch.go",
		before: "if least == most {",
		after:  "if least <= most {",
		test:   "TestProgressIsNotBehindEvents",
	},
	{
		name: "a watch that has not begun gets progress notifications", file: "internal/etcd/watch.go",
		before: "!ws.pump(w) && w.delivered >= w.start {",
		after:  "!ws.pump(w) {",
		test:   "TestIdleProgress",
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
		name: "a blocked stream stays open after its token was deleted", file: "internal/httpd/auth.go",
		before: "			cutter.cut()",
		after:  "",
		test:   "TestStalledStreamEndsWithItsToken",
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
		name: "a member that is cut off answers read-only transactions", file: "internal/httpd/execute.go",
		before: "s.Read(ctx, ReadOptions{}, false,",
		after:  "s.Read(ctx, ReadOptions{Stale: true}, false,",
		test:   "TestProcessTransactionsPartitioned", in: "./tests",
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
		name:   "a request uses the token of the previous one on the same connection",
		file:   "internal/httpd/fastpath/fastpath.go",
		before: "			delete(r.Header, passed[i])",
		after:  "",
		test:   "TestRequestSmuggling", in: "./internal/httpd",
	},
	{
		name: "an incomplete backup passes verification", file: "internal/httpd/importline.go",
		before: "if e.items != r.items {",
		after:  "if false {",
		test:   "TestVerifyBackup",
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
		name: "GET of a lease that has ended returns another one", file: "internal/httpd/lease.go",
		before: "len(page) == 0 || page[0].ID != id",
		after:  "len(page) == 0",
		test:   "TestListLeases",
	},
	{
		name: "a renewal reveals keys that the token must not read", file: "internal/httpd/lease.go",
		before: "info.Keys = c.caller.Readable(now.Keys)",
		after:  "info.Keys = now.Keys",
		test:   "TestRenewalHidesOtherKeys",
	},
	{
		name: "idle HTTP/2 connections block the port of the etcd API", file: "internal/httpd/listener.go",
		before: "		defer CallEnds(ctx)\n",
		after:  "",
		test:   "TestIdleConnectionsMakeRoom", in: "./internal/etcd",
	},
	{
		name: "requests are read from HTTP/2 clients that do not read", file: "internal/httpd/listener.go",
		before: "	if c.http2.Load() {\n		c.writing <- struct{}{}\n		<-c.writing",
		after:  "	if false {\n		c.writing <- struct{}{}\n		<-c.writing",
		test:   "TestReadWaitsForStuckWrite",
	},
	{
		name: "a restore applies the limits of the HTTP API", file: "internal/httpd/restore.go",
		before: "entryLimits{kv.MaxKeySize, MaxStoredValue, ",
		after:  "entryLimits{4096, 1 << 20, ",
		test:   "TestRestoreAnything", in: "./internal/etcd",
	},
	{
		name: "a restore reuses revisions if it could not skip them", file: "internal/httpd/restore.go",
		before: "if err != nil && !errors.Is(err, errs.LeaseNotFound) {",
		after:  "if err != nil && false {",
		test:   "TestRestorePreparation",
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
		name: "the memory for an HTTP/2 request is released before the client has read the response",
		file: "internal/httpd/stream.go", before: "	if s.wrote {", after: "	if false {",
		test: "TestUnreadStreamsAreBounded",
	},
	{
		name: "the results of transactions can use any amount of memory", file: "internal/httpd/txn.go",
		before: "return c.reserveResponse(n, true)",
		after:  "return c.reserveResponse(min(n, 0), true)",
		test:   "TestTxnReservesResult",
	},
	{
		name: "a watch skips the end of its replay", file: "internal/httpd/watch.go",
		before: "limit = math.MaxInt64",
		after:  "limit = min(limit, math.MaxInt64)",
		test:   "TestWatchNearReplayIsComplete",
	},
	{
		name: "a watch repeats the last revision of a long replay", file: "internal/httpd/watch.go",
		before: "s.from = h.Revision() + 1",
		after:  "s.from = h.Revision()",
		test:   "TestWatchReplayCatchesUp",
	},
	{
		name: "a watch that has fallen behind stalls until the next change", file: "internal/httpd/watch.go",
		before: "case st.More:",
		after:  "case false:",
		test:   "TestWatchDrainsQueue",
	},
	{
		name: "initial=true never gets past a large entry", file: "internal/httpd/watch.go",
		before: "if len(dst) > 0 && (len(dst)",
		after:  "if (len(dst)",
		test:   "TestWatchInitialInParts",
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
}
