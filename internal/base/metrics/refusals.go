package metrics

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/logging"
)

// Refusals counts and logs what a member refuses for lack of capacity. A nil *Refusals does nothing.
type Refusals struct {
	counts *prometheus.CounterVec
	log    *zap.Logger
}

// NewRefusals registers a counter for each limit. The counters start at zero, so that alerts detect the first refusal.
func NewRefusals(r prometheus.Registerer, log *zap.Logger) *Refusals {
	counts := promauto.With(r).NewCounterVec(prometheus.CounterOpts{
		Name: "pontoon_refusals_total",
		Help: "Requests, watches and connections refused for lack of capacity, by limit.",
	}, []string{"limit"})
	for _, limit := range errs.Limits {
		counts.WithLabelValues(string(limit))
	}
	return &Refusals{counts: counts, log: logging.Sampled(log)}
}

// Add records one refusal, unless limit is empty. It logs each limit at most once every ten seconds.
func (r *Refusals) Add(limit errs.Limit) {
	if r == nil || limit == "" {
		return
	}
	r.counts.WithLabelValues(string(limit)).Inc()
	r.warn(limit, "refusing some clients")
}

// WatchDelayed logs, as Add does, that a watch has waited for a long time. This does not count as a refusal.
func (r *Refusals) WatchDelayed(limit errs.Limit) {
	if r != nil {
		r.warn(limit, "watches are waiting for memory")
	}
}

func (r *Refusals) warn(limit errs.Limit, consequence string) {
	if limit == errs.LimitCallMemory {
		consequence += "; lower the number of concurrent gRPC requests in the busiest client, or add memory"
	}
	// The name is part of the message, because the logger samples by message.
	const hint = `see "Handle refused clients" in docs/reference/health.md`
	r.log.Warn("limit " + string(limit) + " reached: " + consequence + "; " + hint)
}
