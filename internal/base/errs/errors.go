// Package errs declares every error that clients can get, once: its code, title, text, outcome and hint. The HTTP
// status follows from the code.
//
// The member returns these errors, wrapped with the operation ("put: %w") or followed by details ("%w: member 7"). An
// [Error] replaces the text or the hint. The HTTP API gets its responses from [Find], and package etcdapi has a table
// with etcd's errors.
//
// A hint is written where its error is, once for each [Audience] that needs its own wording. No code edits it later.
package errs

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"pontoon/api"
)

var (
	// Keys, values and transactions.
	KeyNotFound = notApplied(api.CodeKeyNotFound, "Key not found", "the key does not exist",
		"create it with PUT",
		forCommands("pontoon ls lists the existing keys"))
	EmptyKey = notApplied(api.CodeBadRequest, "Empty key", "the key is empty",
		"add a key after the slash: /my-key or /v1/kv/my-key; GET /v1/kv lists all keys",
		forCommands("specify a key; pontoon ls lists all keys"))
	KeyTooLong = notApplied(api.CodeKeyTooLong, "Key too long", "the key is longer than the limit",
		"use a shorter key; the limit applies to the bytes after percent-decoding")
	TooLarge = notApplied(api.CodeTooLarge, "Body too large", "the value is larger than the limit",
		"split the value into several keys, or raise --max-value-bytes on every member")
	Precondition = notApplied(api.CodePreconditionFailed, "Precondition failed", "the precondition does not hold",
		"read the key again, then retry with the current ETag",
		forCommands("read the key again, then retry with its current revision"))
	NotAwaitingRestore = notApplied(api.CodePreconditionFailed, "Already open", "the cluster is not waiting for a restore",
		"another restore may have opened it; check its keys before you restore again")
	RestoreSuperseded = notApplied(api.CodePreconditionFailed, "Restore superseded",
		"another restore has taken over, and the cluster keeps no keys of this one",
		"let the other restore finish; restore again only if pontoon status still shows the wait afterward")
	LeaseExists = notApplied(api.CodeBadRequest, "Lease exists", "a lease with this ID already exists",
		"choose another ID, or let the cluster assign one")
	LeaseNotFound = notApplied(api.CodeLeaseNotFound, "Lease not found", "the lease does not exist",
		"it has expired, was deleted or never existed; create a new one with POST /v1/leases",
		forCommands("it has expired, was deleted or never existed"))
	ReadsTooMuch = notApplied(api.CodeTooLarge, "Transaction reads too much",
		"the transaction reads more than 10,000 keys or 4 MiB (256 KiB with an Idempotency-Key)",
		"set lower limits for its gets, or read the keys in pages outside the transaction")
	ExceedsMemory = notApplied(api.CodeTooLarge, "Request too large", "the request exceeds the per-request memory limit",
		"send smaller requests, or give the member more memory")

	// Revisions and watches.
	Compacted = notApplied(api.CodeRevisionCompacted, "Not in the history", "the revision is no longer in the history",
		"read the current data instead, and continue from its revision; a watch with initial=true does both",
		forCommands("read the current data instead, and continue from its revision"))
	FutureRevision = notApplied(api.CodeFutureRevision, "Future revision", "the store has not reached the revision",
		"use a revision from an earlier response of this cluster; min_revision=N waits for one",
		forCommands("use a revision from an earlier response of this cluster"))
	TooManyWatches = notApplied(api.CodeOverloaded, "Too many watches", "too many watches are open on this member",
		"use another member, or watch several keys and prefixes in one request")

	// Retries.
	IdempotencyMismatch = notApplied(api.CodeIdempotencyMismatch, "Idempotency key reused",
		"the idempotency key was used for a different request",
		"use a new Idempotency-Key for every new request, and the same one only to retry a request unchanged")
	IdempotencyExpired = notApplied(api.CodeIdempotencyExpired, "Idempotency key expired",
		"a request with this idempotency key has completed, but its result is no longer stored",
		"this retry had no effect; the original request with this key completed long ago: "+
			"read what it changed before you send the request with a new key")
	TooManyIdempotencyKeys = notApplied(api.CodeOverloaded, "Too many idempotency keys",
		"too many results are stored for idempotency keys",
		"retry with exponential backoff; stored results expire")

	// Members.
	MemberExists = notApplied(api.CodeMemberExists, "Member exists",
		"the member ID or URL is already in use, or the ID was removed and cannot be reused",
		"GET /v1/members lists the members; if the ID belonged to a removed member, choose another",
		forCommands("pontoon members lists the members; if the ID belonged to a removed member, choose another"))
	MemberNotFound = notApplied(api.CodeMemberNotFound, "Member not found", "no member has this ID",
		"GET /v1/members lists the IDs",
		forCommands("pontoon members lists the IDs"))
	MemberUnreachable = unknown(api.CodeMemberSilent, "Member unreachable", "the member is not responding",
		"it may be down, or disconnected from this member; GET /v1/status shows the last contact",
		forCommands("it may be down, or disconnected from this member; pontoon status shows the last contact"))
	MembershipInProgress = notApplied(api.CodeMembershipInProgress, "Membership change in progress",
		"another membership change is in progress",
		"retry when the other change is complete; GET /v1/members shows the current members",
		forCommands("retry when the other change is complete; pontoon members shows the current members"))
	QuorumAtRisk = notApplied(api.CodeQuorumAtRisk, "Quorum at risk",
		"the remaining live members would not form a quorum",
		"restart the stopped members first (GET /v1/status shows which members are active); "+
			"to remove a member anyway, use ?force=true",
		forCommands("restart the stopped members first (pontoon status shows which members are active); "+
			"to remove a member anyway, use --force"))
	LastVoter = notApplied(api.CodeQuorumAtRisk, "Quorum at risk", "the only voter cannot be removed",
		"add another member first and wait until it is a voter; to shut down the cluster, stop this process")
	LearnerBehind = notApplied(api.CodePreconditionFailed, "Learner behind", "the learner has not caught up yet",
		"retry when the learner has caught up; GET /v1/status of the leader shows the progress of each member",
		forCommands("retry when the learner has caught up; pontoon status shows the progress of each member"))
	TransferRefused = notApplied(api.CodeTransferRefused, "Transfer refused",
		"leadership cannot be transferred to this member",
		"choose a voter that is active and has caught up; GET /v1/status of the leader shows them",
		forCommands("choose a voter that is active and has caught up; pontoon status shows them"))
	TransferTimeout = unknown(api.CodeTransferTimeout, "Transfer timed out", "leadership was not transferred in time",
		"GET /v1/status shows the current leader; retry if that is not the member you want",
		forCommands("pontoon status shows the current leader; retry if that is not the member you want"))

	// The data or the condition of the member and its cluster.
	NoLeader = notApplied(api.CodeNoLeader, "No leader", "the cluster has no known leader",
		"retry shortly; if this persists, check that a majority of the members is running and connected "+
			"(GET /v1/status); if they are lost for good, see pontoon recover --help",
		forCommands("retry shortly; if this persists, "+
			"check that a majority of the members is running and connected (pontoon status); "+
			"if they are lost for good, see pontoon recover --help"))
	NoCluster = notApplied(api.CodeNoLeader, "No cluster yet", "this member has not joined a cluster yet",
		"this member can process requests when it has joined a cluster")
	NewCluster = notApplied(api.CodeNoLeader, "New cluster",
		"the members of the new cluster have not announced their versions yet",
		"retry shortly; if this persists, start the members that are down")
	NoState = notApplied(api.CodeNoLeader, "No data yet", "this member has no data yet",
		"retry on another member; this one is waiting for the data from the leader")
	StateSuspect = notApplied(api.CodeNoLeader, "Data not confirmed",
		"members disagree about the data, and no majority has confirmed a version yet",
		"retry shortly; if this persists, start the members that are down, "+
			"or restart the running ones, one at a time: each rebuilds its data")
	Diverged = notApplied(api.CodeStopping, "Data diverged",
		"the data of this member differs from that of the other members",
		"retry on another member; this member's log explains what to do")
	Outdated = notApplied(api.CodeUnavailable, "Member unavailable", "this member cannot confirm that its data is current",
		"retry on another member; if this persists, check this member's connection to the leader")
	DiskHangs = notApplied(api.CodeUnavailable, "Member unavailable", "this member's disk is hung",
		"retry on another member; if this persists, check this member's system log")
	MemberFull = notApplied(api.CodeUnavailable, "Member unavailable", "this member is nearly out of disk space or memory",
		"retry on another member; run pontoon status for details")
	AwaitingRestore = notApplied(api.CodeAwaitingRestore, "Awaiting a restore", api.AwaitingRestoreText,
		"retry later; an operator opens the cluster with pontoon restore")
	Stopping = notApplied(api.CodeStopping, "Stopping", "this member is shutting down",
		"retry on another member, or when this one is back")
	Overloaded = notApplied(api.CodeOverloaded, "Overloaded", "too many requests are in flight on this member",
		"retry with exponential backoff, or distribute the load across the members")
	DiskLow = notApplied(api.CodeDiskLow, "Disk low", "the disk is nearly full",
		"free some disk space on the members that pontoon status reports; "+
			"reads and a limited number of deletes still work, and writes resume automatically")
	VolumeTooSmall = notApplied(api.CodeDiskLow, "Volume too small", "the volume is too small for more data",
		"delete keys (without an Idempotency-Key, because its result would be stored), "+
			"or enlarge the members' volumes; reads and deletes still work")
	MemoryLow = notApplied(api.CodeMemoryLow, "Memory low", "the data has reached its memory limit",
		"delete keys (without an Idempotency-Key, because its result would be stored), "+
			"or raise --max-data-bytes on all members; reads and deletes still work")
	BackupAborted = notApplied(api.CodeMemoryLow, "Backup aborted",
		"memory is low, and keeping old values for the backup would have caused writes to be rejected",
		"retry when there are fewer writes, or give the member more memory")
	HistoryTooLarge = notApplied(api.CodeMemoryLow, "History too large",
		"memory is low, and the request covers too many changed keys",
		"select fewer keys, for example one subfolder at a time; or retry when the member is less busy")
	QuotaExceeded = notApplied(api.CodeQuotaExceeded, "Quota exceeded", "the token has reached its quota",
		"delete keys under its prefixes, or ask an administrator to raise the quota (POST /v1/tokens/NAME); "+
			"reads and deletes still work",
		forCommands("delete keys under its prefixes, "+
			"or ask an administrator to raise the quota (pontoon token update NAME); "+
			"reads and deletes still work"))

	// Access.
	Unauthenticated = notApplied(api.CodeUnauthenticated, "Unauthenticated", "the request is not authenticated",
		"send a token in the header Authorization: Bearer; pontoon token prints the root token",
		forCommands("use the --secret-file of this cluster, or its --ca and a --token, a --user, or --cert and --key"))
	Forbidden = notApplied(api.CodeForbidden, "Forbidden", "the token lacks the right",
		"GET /v1/whoami shows the rights of this token; "+
			"use another one, or ask an administrator for the right (POST /v1/tokens/NAME)",
		forCommands("use another token, or ask an administrator for the right (pontoon token update NAME)"))
	Unprotected = notApplied(api.CodeBadRequest, "Authentication would be lost",
		"the source required authentication, but this cluster would serve the keys to everyone",
		"enable authentication first (--secret-file without --insecure, a first token, or etcdctl auth enable), "+
			"do not let the token anonymous read all keys, and add tokens=true to a whole restore; "+
			"or accept this with allow_anonymous=true",
		forCommands("enable authentication first (--secret-file without --insecure, a first token, "+
			"or etcdctl auth enable), do not let the token anonymous read all keys, "+
			"and add --tokens to a whole restore; or accept this with --allow-anonymous"))
	TokenExists = notApplied(api.CodeTokenExists, "Token exists", "a token with this name already exists",
		"choose another name, or change the existing token (POST /v1/tokens/NAME)",
		forCommands("choose another name, or change the existing token (pontoon token update NAME)"))
	TokenNotFound = notApplied(api.CodeTokenNotFound, "Token not found", "no token has this name",
		"GET /v1/tokens lists all tokens",
		forCommands("pontoon token list lists all tokens"))
	TooManyTokens = notApplied(api.CodeBadRequest, "Too many tokens",
		"the cluster has reached its limit of 10,000 tokens or 12 MiB of tokens",
		"delete unused tokens (GET /v1/tokens)",
		forCommands("delete unused tokens (pontoon token list)"))
	HostNotAllowed = notApplied(api.CodeHostNotAllowed, "Host not allowed", "host name not allowed",
		"use the member's IP address, or start the member with --allowed-hosts")
	CrossOrigin = notApplied(api.CodeCrossOrigin, "Cross-origin request refused",
		"the request was sent by a web page from another origin",
		"send changes from a program, or from a page that this member serves; a proxy in between must forward Host")

	// Requests.
	BadRequest = notApplied(api.CodeBadRequest, "Bad request", "the request is malformed",
		"fix the request, then retry; /v1/openapi.json describes every call",
		forCommands("fix the request, then retry"))
	Unsupported = notApplied(api.CodeUnsupported, "Unsupported", "this member does not support the request",
		"retry when all members have been upgraded")
	PathNotFound = notApplied(api.CodePathNotFound, "Path not found", "no such path",
		"a key with this name is at /v1/kv/NAME",
		forCommands("check that the members are not older than this command"))
	AmbiguousPath = notApplied(api.CodeAmbiguousPath, "Ambiguous path", "the path may mean a key or a member",
		"a key is at /v1/kv/NAME, and a member at /v1/members/ID",
		forCommands("pontoon del deletes a key, and pontoon members remove removes a member"))
	MethodNotAllowed = notApplied(api.CodeMethodNotAllowed, "Method not allowed", "method not allowed for this path",
		"use one of the allowed methods; /v1/openapi.json describes every call",
		forCommands("use one of the allowed methods"))
	Incomplete = notApplied(api.CodeIncomplete, "Incomplete backup", "the backup is incomplete",
		"send a backup that ends with the line {\"end\":true,…}; "+
			"the keys that arrived have been written, unless the import was atomic",
		forCommands("use a complete backup, which pontoon verify accepts; the keys that arrived have been written, "+
			"unless the import was atomic"))

	// Time.
	NotProposed = notApplied(api.CodeOverloaded, "Timed out while queued",
		"the deadline passed before the request could be proposed",
		"allow more time with ?timeout=, or retry later",
		forCommands("allow more time with --timeout, or retry later"))
	ReadTimeout = unknown(api.CodeCommitTimeout, "Timed out", "the data could not be read in time",
		"retry, or allow more time with ?timeout=; consistency=stale reads the data that this member has",
		forCommands("retry, or allow more time with --timeout; with get, ls, export and backup, "+
			"--stale reads the data that this member has"))
	Lagging = unknown(api.CodeUnavailable, "Member unavailable", "this member lags too far behind to confirm the renewal",
		"retry on another member; if this persists, check this member's connection to the leader")
	CommitTimeout = unknown(api.CodeCommitTimeout, "Timed out", "the request did not complete in time",
		"the write may still take effect: read the key before you retry, or allow more time with ?timeout=",
		forCommands("the write may still take effect: read the key before you retry, "+
			"or allow more time with --timeout"))

	// Internal stands for each error that is not declared here. The details are only in the member's log.
	Internal = unknown(api.CodeInternal, "Request failed", "internal error; see this member's log",
		"a write may have taken effect: read the key before you retry")

	// Canceled stands for context.Canceled.
	Canceled = unknown(api.CodeCommitTimeout, "Canceled", context.Canceled.Error(),
		"the connection was closed before the response: read the key before you retry")
)

// Error describes one occurrence of a declared error more precisely. If an Error wraps another, clients get the outer
// hint.
type Error struct {
	Err    error  // a declared error, or an error that wraps one
	Detail string // what happened; the default is the text of Err
	Hint   string // what the client or the operator can do; the default is the declared hint

	// CommandHint replaces Hint for the audience Commands. Set it if Hint names a request, an option or a header.
	CommandHint string
}

func (e *Error) Error() string {
	if e.Detail != "" {
		return e.Detail
	}
	return e.Err.Error()
}

func (e *Error) Unwrap() error { return e.Err }

// CompactedError is Compacted with the newest revision whose changes are gone.
type CompactedError struct{ Compact int64 }

func (e *CompactedError) Error() string {
	return fmt.Sprintf("%v: changes up to revision %d were compacted", Compacted, e.Compact)
}

func (e *CompactedError) Unwrap() error { return Compacted }

// declared is an error with the response that clients get.
type declared struct {
	text        string
	response    api.Error
	commandHint string
}

// forCommands is the hint of a declared error for the audience Commands, if that needs its own wording.
type forCommands string

func (d *declared) Error() string   { return d.text }
func (d *declared) isUnknown() bool { return d.response.Outcome == api.OutcomeUnknown }

var all []error

// All returns all declared errors, for tests.
func All() []error { return all }

// notApplied declares an error. A function that returns such an error guarantees that the request has not changed
// anything and never will.
func notApplied(code api.Code, title, text, hint string, other ...forCommands) error {
	return declare(code, api.OutcomeNotApplied, title, text, hint, other)
}

// unknown declares an error after which the request may have taken effect, or may yet.
func unknown(code api.Code, title, text, hint string, other ...forCommands) error {
	return declare(code, api.OutcomeUnknown, title, text, hint, other)
}

func declare(code api.Code, outcome api.Outcome, title, text, hint string, other []forCommands) error {
	d := &declared{text: text, commandHint: hint}
	d.response = api.Error{
		Type:    "urn:pontoon:error:" + string(code),
		Title:   title,
		Status:  code.Status(),
		Code:    code,
		Outcome: outcome,
		Hint:    hint,
	}
	if len(other) > 0 {
		d.commandHint = string(other[0])
	}
	all = append(all, d)
	return d
}

// HeapLow is the case of MemoryLow in which the data is within its limit, so that the shortage may end by itself.
//
//lint:ignore ST1012 In this package, the names of errors have no prefix.
var HeapLow = fmt.Errorf("%w: too few members have free memory", MemoryLow)

// OutcomeUnknown returns the error for a request that failed with err after it may have changed something. Clients get
// CommitTimeout, because most other errors promise that the request had no effect.
func OutcomeUnknown(err error) error { return fmt.Errorf("%w: %w", CommitTimeout, err) }

// Find returns the response for the declared error that err wraps, or for Internal if there is none. The hint is always
// the declared one, even if err is an [Error].
func Find(err error) api.Error { return FindFor(err, HTTP) }

// FindFor is like Find, but returns the declared hint for an audience.
func FindFor(err error, a Audience) api.Error {
	d := find(err)
	switch { // errors of a context come last, because they say little about the request
	case d != nil:
	case errors.Is(err, context.DeadlineExceeded):
		d = find(CommitTimeout)
	case errors.Is(err, context.Canceled):
		d = find(Canceled)
	default:
		d = find(Internal)
		err = d
	}
	response := d.response
	response.Detail = err.Error()
	response.Reason = ReasonOf(err)
	if a == Commands {
		response.Hint = d.commandHint
	}
	return response
}

// find returns the first declared error that err wraps, or nil. Errors with an unknown outcome take precedence.
func find(err error) (found *declared) {
	switch x := err.(type) {
	case *declared:
		return x
	case interface{ Unwrap() error }:
		return find(x.Unwrap())
	case interface{ Unwrap() []error }:
		for _, e := range x.Unwrap() {
			d := find(e)
			if d == nil {
				continue
			}
			if found == nil || (d.isUnknown() && !found.isUnknown()) {
				found = d
			}
		}
	}
	return found
}

// Quote quotes the beginning of a text from a client, in ASCII, for the details of an error.
func Quote(s string) string {
	if len(s) > 64 {
		s = s[:64] + "…"
	}
	return strconv.QuoteToASCII(s)
}
