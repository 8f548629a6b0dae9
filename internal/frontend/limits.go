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
