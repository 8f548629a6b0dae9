// Package kv is the state machine. The same commands in the same order give the same state, the
// same results and the same snapshots, byte for byte, on every replica.
//
// To guarantee this, the package has no clock, goroutines, randomness or log output, and performs
// no I/O except with the readers and writers that it is given. All that it knows about raft is the
// index of log entries.
//
// The package builds on three others that follow the same rules: codec (the binary encoding), record (entries and
// spans) and history (past changes).
//
// # Concepts
//
// A Command is one request to change the state. A Batch is the content of one log entry: commands,
// and an identity (Member, Incarnation, Seq) by which a batch that was proposed twice takes effect
// only once. The State has the entries by key, the store revision, the index of the last applied
// log entry, leases, tokens, the results stored for idempotency keys, and the replay windows. A
// snapshot is the state in a file.
//
// The revision is one counter for the whole store. Every command that changes something increases
// it; deleting a key that does not exist changes nothing. The history has the latest changes, within
// limits. A View is the store at one revision that the history still covers.
//
// Keys can be attached to a Lease, and are deleted when it ends. Only clock advances bring time into the
// state: these commands move its clock forward, start new leases, and end those that are due.
//
// The result of a command with an idempotency key (IdempotencyKey) is stored, and returned if the command is
// repeated. When it expires, a tombstone remains for some time.
//
// # Files
//
// To follow a put, read state.go starting at Apply: applyCommand, run, execute, put, store and finishRevision.
//
//	operations.go   the table that defines each kind of command; start here
//	command.go      the types of commands and results
//	state.go        the state, and how a command is applied
//	codec.go        the format of log entries
//	validate.go     which commands are valid
//	rights.go       which commands a token may send
//	credentials.go  whether the credentials that a member has accepted are still valid
//	quota.go        token quotas, which withinQuota checks
//	subject.go      what the audit log records about a command
//	records.go      the tree of the current entries
//	trees.go        the interfaces that hide the B-trees, to keep builds fast
//	skip.go         how far revisions and lease IDs jump after a loss of data
//	history.go      the commands that shorten the history
//	view.go         reads
//	timers.go       the deadlines of leases, tokens and stored results
//	snapshot.go     the format of snapshots
//	digest.go       how replicas compare their states
//	check.go        verifies that the parts of a state agree with each other
//	tokenbackup.go  tokens in backups
//	txnmemory.go    estimates the memory that a transaction needs
//	await.go        a cluster that is closed until a restore
//	load.go         creates a state from the data of another store
//
// txn.go, lease.go, renewal.go, token.go, user.go, idempotency.go and replay.go each implement one feature.
//
// # Example
//
//	put := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: "sky", Value: []byte("blue")})
//	entry := kv.AppendBatch(nil, 1, 1, 1, put) // propose this
//
//	var batch kv.Batch
//	if err := kv.DecodeBatch(entry, &batch); err != nil { // when it is committed
//		return err
//	}
//	state := kv.NewClusterState()
//	results := state.Apply(7, &batch, nil)
//	e, ok := state.Get("sky") // e.Value is "blue", e.ModRevision is results[0].Revision
//
// # Rules for callers
//
// A State is not safe for concurrent use, so the caller needs a lock. There are two exceptions: one
// goroutine may read a Clone while another writes to the original, and any number of goroutines may
// read a History.
//
// Entry.Value is the state's own memory. Never modify it.
//
// The values of a decoded Batch share the memory of the encoded log entry. Apply copies them.
//
// Call Apply exactly once for each log position, in order. Replay protection detects batches that
// were proposed twice, but not log entries that are applied twice.
package kv
