package frontend

import (
	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/metrics"
	"pontoon/internal/frontend/fairshare"
)

// NewLimits returns the limits of a member, which both APIs must share. maxConns is the result of conns.Limits.
func NewLimits(cfg *config.Config, maxConns int, refusals *metrics.Refusals, log *zap.Logger) Limits {
	return Limits{
		MaxKeyBytes:    cfg.MaxKeyBytes,
		MaxValueBytes:  cfg.MaxValueBytes,
		ServesEtcd:     cfg.ListenEtcd != "",
		MaxTxnBytes:    config.MaxTxnBytes,
		DefaultTimeout: cfg.DefaultTimeout,
		MaxTimeout:     cfg.MaxTimeout,
		MaxConns:       maxConns,
		MaxInFlight:    cfg.MaxInFlight,
		MaxExports:     config.MaxExports,
		Memory:         fairshare.NewMemory(cfg.CapBuffer(config.MaxClientBytes)),
		MaxHeap:        cfg.Memory.MaxHeap(),
		Etcd:           cfg.EtcdLimits,
		Refusals:       refusals,
		AbortLog:       logging.SampledUnlessDebug(log),
		SlowLog:        NewSlowLog(log, cfg.TickInterval),
	}
}

// LargestResult is Limits.MaxResult for a member with plenty of memory.
const LargestResult = 256 << 20

// MaxResult returns how many bytes one read of either API may need for its response. A read whose size depends on the
// data must be streamed, or divided into pages, or fail above this limit. Memory.Responses is a sixteenth of the
// member's memory, so the result fits in the 15% that space.Memory leaves for requests.
func (l *Limits) MaxResult() int64 { return min(LargestResult, l.Memory.Responses.Limit*9/4) }
