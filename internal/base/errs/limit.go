package errs

import "errors"

// Limit is the name of a limit on a member's capacity, as it appears in metrics and logs.
type Limit string

// The limits are described in docs/reference/health.md.
const (
	LimitInFlight        Limit = "in_flight"
	LimitConnections     Limit = "connections"
	LimitWaiters         Limit = "waiters"
	LimitWatches         Limit = "http_watches"
	LimitStreamMemory    Limit = "stream_memory"
	LimitRequestMemory   Limit = "request_memory"
	LimitResultMemory    Limit = "result_memory"
	LimitResponseMemory  Limit = "response_memory"
	LimitCallMemory      Limit = "call_memory"
	LimitHeaderMemory    Limit = "header_memory"
	LimitUnidentified    Limit = "unidentified"
	LimitLogins          Limit = "logins"
	LimitExports         Limit = "exports"
	LimitImports         Limit = "imports"
	LimitPastReads       Limit = "past_reads"
	LimitProposals       Limit = "proposals"
	LimitIdempotencyKeys Limit = "idempotency_keys"
	LimitDisk            Limit = "disk"
	LimitData            Limit = "data"
	LimitQuota           Limit = "quota"
	LimitOther           Limit = "other"
)

// Limits lists all limits.
var Limits = []Limit{
	LimitInFlight, LimitConnections, LimitWaiters, LimitWatches, LimitStreamMemory, LimitRequestMemory,
	LimitResultMemory, LimitResponseMemory, LimitCallMemory, LimitHeaderMemory, LimitUnidentified, LimitLogins,
	LimitExports, LimitImports, LimitPastReads, LimitProposals, LimitIdempotencyKeys, LimitDisk, LimitData,
	LimitQuota, LimitOther,
}

// Reached returns Overloaded, with l as its cause for LimitOf.
func (l Limit) Reached() error { return l.Wrap(Overloaded) }

// Wrap returns err, with l as its cause for LimitOf. The client gets the same response as for err.
func (l Limit) Wrap(err error) error { return &limitError{err, l} }

type limitError struct {
	error
	limit Limit
}

func (e *limitError) Unwrap() error { return e.error }

// impliedLimits has the limits of declared errors that Limit.Wrap has not wrapped.
var impliedLimits = map[error]Limit{
	TooManyWatches:         LimitWatches,
	TooManyIdempotencyKeys: LimitIdempotencyKeys,
	NotProposed:            LimitProposals,
	ExceedsMemory:          LimitRequestMemory,
	DiskLow:                LimitDisk,
	VolumeTooSmall:         LimitDisk,
	MemoryLow:              LimitData,
	MemberFull:             LimitData,
	QuotaExceeded:          LimitQuota,
	Overloaded:             LimitOther,
}

// LimitOf returns the limit that caused err. It is empty unless err is a refusal for lack of capacity.
func LimitOf(err error) Limit {
	if e, ok := errors.AsType[*limitError](err); ok && e.limit != "" {
		return e.limit
	}
	return impliedLimits[find(err)]
}
