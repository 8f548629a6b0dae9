package frontend

import (
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend/access"
)

const (
	// A request is slow if it takes longer than both of these.
	minSlow        = 300 * time.Millisecond
	slowHeartbeats = 3

	// At most maxSlowLines requests are logged in each slowPeriod.
	maxSlowLines = 10
	slowPeriod   = 10 * time.Second
)

// SlowLog logs the slow requests of both APIs. It is safe for concurrent use. A nil SlowLog considers no request slow.
type SlowLog struct {
	threshold time.Duration
	log       *zap.Logger
}

// NewSlowLog returns the SlowLog for a member with the given heartbeat interval.
func NewSlowLog(log *zap.Logger, heartbeat time.Duration) *SlowLog {
	limit := zap.WrapCore(func(c zapcore.Core) zapcore.Core {
		return zapcore.NewSamplerWithOptions(c, slowPeriod, maxSlowLines, 0)
	})
	return &SlowLog{threshold: max(minSlow, slowHeartbeats*heartbeat), log: log.WithOptions(limit)}
}

// IsSlow reports whether a request with this duration should be passed to Write.
func (l *SlowLog) IsSlow(took time.Duration) bool { return l != nil && took > l.threshold }

// SlowRequest describes a request for the log. It contains no values and no credentials.
type SlowRequest struct {
	Call  string      // the method and route, which the client cannot choose freely
	Keys  record.Span // zero if the request has no keys, or selects all
	From  string      // the client's address
	Token *kv.Token   // nil if the client was not identified
	Took  time.Duration
	Bytes int // of the response; zero if unknown
}

// Write logs a warning, unless there have been too many. It ignores clients that were not identified, because anyone
// could otherwise use up the lines. Keys are escaped and shortened as in the audit log.
func (l *SlowLog) Write(r SlowRequest) {
	if r.Token == nil {
		return
	}
	line := l.log.Check(zap.WarnLevel, "slow request")
	if line == nil {
		return
	}
	fields := []zap.Field{zap.String("call", r.Call)}
	switch {
	case r.Keys == record.SingleKey(r.Keys.Start):
		fields = append(fields, zap.String("key", access.LogName(r.Keys.Start)))
	case r.Keys != record.Span{}:
		fields = append(fields, zap.Strings("range", []string{access.LogName(r.Keys.Start), access.LogName(r.Keys.End)}))
	}
	fields = append(fields,
		zap.String("from", r.From),
		zap.String("token", access.LogName(r.Token.Name)),
		zap.Duration("took", r.Took.Round(time.Millisecond)))
	if r.Bytes > 0 {
		fields = append(fields, zap.Int("response_bytes", r.Bytes))
	}
	line.Write(fields...)
}
