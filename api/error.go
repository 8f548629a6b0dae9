package api

import (
	"net/http"
	"slices"
)

// ProblemType is the media type of an [Error] (RFC 9457, section 3).
const ProblemType = "application/problem+json"

// OnlyTLS is the start of the plain text with which a port that requires HTTPS rejects an HTTP request.
const OnlyTLS = "This port takes https only."

// A request with the header "Kv-Hints: commands" gets hints that name Pontoon's commands and flags, instead of requests
// and query options. A member ignores other values, and an older member ignores the header.
const (
	HintsHeader      = "Kv-Hints"
	HintsForCommands = "commands"
)

// The errors of etcd's API have only a message, so a client that logs in recognizes these two by their texts. The texts
// must not change.
const (
	AwaitingRestoreText = "the cluster is waiting for a restore"
	TooManyLoginsText   = "too many requests to log in"
)

// Error is the body of every error response: problem details (RFC 9457) with additional fields.
// Programs should look at Code, and at Outcome before a retry.
type Error struct {
	Type            string  `json:"type"`             // a URN that contains the code
	Title           string  `json:"title"`            // a short text; a code can have several
	Status          int     `json:"status"`           // the HTTP status
	Detail          string  `json:"detail,omitempty"` // of this occurrence
	Code            Code    `json:"code"`
	Outcome         Outcome `json:"outcome"`
	Hint            string  `json:"hint,omitempty"`             // what to do next, for people
	CurrentRevision int64   `json:"current_revision,omitempty"` // of the key, with CodePreconditionFailed
	Leader          uint64  `json:"leader,omitempty"`           // as far as the responding member knows

	// Reason narrows down Code. Most errors have none.
	Reason Reason `json:"reason,omitempty"`
	// CompactRevision is set with CodeRevisionCompacted: changes up to it are no longer available.
	CompactRevision int64 `json:"compact_revision,omitempty"`
	// Line of an import that stopped it, from 1, and the result of the lines before it.
	Line    int       `json:"line,omitempty"`
	Applied *Imported `json:"applied,omitempty"`

	// ClusterID is the cluster to which CurrentRevision belongs, as in [List].
	ClusterID string `json:"-"`
}

// Error omits the title of an error from a member, because the detail makes it redundant. Other errors, which have no
// Type, need both the title and the detail.
func (e *Error) Error() string {
	switch {
	case e.Detail == "":
		return e.Title
	case e.Type != "":
		return e.Detail
	}
	return e.Title + ": " + e.Detail
}

// Unwrap returns the code, so that errors.Is(err, api.CodeKeyNotFound) works.
func (e *Error) Unwrap() error { return e.Code }

// Reason tells apart errors that have the same Code, but need different advice.
type Reason string

// The reasons. Later versions may add more.
const (
	ReasonPeerTLS       Reason = "peer_tls"        // with CodeMemberSilent: the member is running, but TLS has failed
	ReasonTooManyWrites Reason = "too_many_writes" // with CodeTooLarge: an apply needs more than one transaction
)

// Package client sets these reasons if no member has responded with an Error.
const (
	ReasonOnlyTLS             Reason = "only_tls"             // the response was OnlyTLS
	ReasonNotConnected        Reason = "not_connected"        // no connection could be opened
	ReasonUntrusted           Reason = "untrusted"            // the client does not trust the member's certificate
	ReasonCertificateRejected Reason = "certificate_rejected" // the member requires another client certificate
	ReasonNotMember           Reason = "not_member"           // a proxy or another program has responded
)

// Outcome states what happened to a request that failed.
type Outcome string

// The outcomes.
const (
	OutcomeNotApplied Outcome = "not_applied" // it did not take effect and never will
	OutcomeUnknown    Outcome = "unknown"     // it may have taken effect, or may do so later
	OutcomeApplied    Outcome = "applied"     // it took effect
)

// Code is the reason for an error, as listed in openapi.json. A code never changes its meaning.
type Code string

func (c Code) Error() string { return string(c) }

// The codes.
const (
	CodeKeyNotFound          Code = "key_not_found"
	CodeLeaseNotFound        Code = "lease_not_found"
	CodeMemberNotFound       Code = "member_not_found"
	CodePathNotFound         Code = "path_not_found"
	CodeTokenNotFound        Code = "token_not_found"
	CodeUnauthenticated      Code = "unauthenticated"
	CodeForbidden            Code = "forbidden"
	CodeTokenExists          Code = "token_exists"
	CodeHostNotAllowed       Code = "host_not_allowed"
	CodeBadRequest           Code = "bad_request"
	CodeFutureRevision       Code = "future_revision"
	CodeIncomplete           Code = "incomplete"
	CodeCrossOrigin          Code = "cross_origin"
	CodeMethodNotAllowed     Code = "method_not_allowed"
	CodeRevisionCompacted    Code = "revision_compacted"
	CodeAmbiguousPath        Code = "ambiguous_path"
	CodeMemberExists         Code = "member_exists"
	CodeMembershipInProgress Code = "membership_in_progress"
	CodeQuorumAtRisk         Code = "quorum_at_risk"
	CodeTransferRefused      Code = "transfer_refused"
	CodePreconditionFailed   Code = "precondition_failed"
	CodeTooLarge             Code = "too_large"
	CodeKeyTooLong           Code = "key_too_long"
	CodeIdempotencyMismatch  Code = "idempotency_mismatch"
	CodeIdempotencyExpired   Code = "idempotency_expired"
	CodeOverloaded           Code = "overloaded"
	CodeInternal             Code = "internal"
	CodeUnsupported          Code = "unsupported"
	CodeNoLeader             Code = "no_leader"
	CodeStopping             Code = "stopping"
	CodeUnavailable          Code = "unavailable"
	CodeAwaitingRestore      Code = "awaiting_restore"
	CodeCommitTimeout        Code = "commit_timeout"
	CodeTransferTimeout      Code = "transfer_timeout"
	CodeMemberSilent         Code = "member_silent"
	CodeDiskLow              Code = "disk_low"
	CodeMemoryLow            Code = "memory_low"
	CodeQuotaExceeded        Code = "quota_exceeded"
)

// statusCodes lists the codes of each HTTP status.
var statusCodes = map[int][]Code{
	http.StatusBadRequest:       {CodeBadRequest, CodeFutureRevision, CodeIncomplete},
	http.StatusUnauthorized:     {CodeUnauthenticated},
	http.StatusForbidden:        {CodeForbidden, CodeCrossOrigin},
	http.StatusNotFound:         {CodeKeyNotFound, CodeLeaseNotFound, CodeMemberNotFound, CodePathNotFound, CodeTokenNotFound},
	http.StatusMethodNotAllowed: {CodeMethodNotAllowed},
	http.StatusConflict: {
		CodeTokenExists, CodeAmbiguousPath, CodeMemberExists, CodeMembershipInProgress, CodeQuorumAtRisk,
		CodeTransferRefused, CodeIdempotencyExpired,
	},
	http.StatusGone:                  {CodeRevisionCompacted},
	http.StatusPreconditionFailed:    {CodePreconditionFailed},
	http.StatusRequestEntityTooLarge: {CodeTooLarge},
	http.StatusRequestURITooLong:     {CodeKeyTooLong},
	http.StatusMisdirectedRequest:    {CodeHostNotAllowed},
	http.StatusUnprocessableEntity:   {CodeIdempotencyMismatch},
	http.StatusTooManyRequests:       {CodeOverloaded},
	http.StatusNotImplemented:        {CodeUnsupported},
	http.StatusServiceUnavailable:    {CodeNoLeader, CodeStopping, CodeUnavailable, CodeAwaitingRestore},
	http.StatusGatewayTimeout:        {CodeCommitTimeout, CodeTransferTimeout, CodeMemberSilent},
	http.StatusInsufficientStorage:   {CodeDiskLow, CodeMemoryLow, CodeQuotaExceeded},
}

// Status returns the HTTP status for the code, or 500 if this version does not know the code.
func (c Code) Status() int {
	for status, codes := range statusCodes {
		if slices.Contains(codes, c) {
			return status
		}
	}
	return http.StatusInternalServerError
}
