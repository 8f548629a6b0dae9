package httpapi

import (
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pontoon/internal/base/metrics"
	"pontoon/internal/frontend/access"
)

// httpMetrics are the metrics of the HTTP API. They can be used concurrently.
type httpMetrics struct {
	inFlight *atomic.Int64 // access.Access.InFlight.Used

	watchers    atomic.Int64 // open watches and long polls
	watchEvents prometheus.Counter
	watchesCut  prometheus.Counter

	durations *prometheus.HistogramVec
	requests  *prometheus.CounterVec
}

// NewMetrics registers the metrics of the HTTP API. It panics if they are already registered, as
// prometheus.MustRegister does.
func NewMetrics(reg prometheus.Registerer, who *access.Access) *httpMetrics {
	m := &httpMetrics{
		inFlight: &who.InFlight.Used,
		durations: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "pontoon_http_request_duration_seconds",
			Help:    "Request latency by route and method; for watches, until the response header.",
			Buckets: metrics.RequestSeconds,
		}, []string{"route", "method"}),
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pontoon_http_requests_total",
			Help: "Requests by route and status code; 499 if the client left before the response.",
		}, []string{"route", "code"}),
		watchEvents: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_watch_events_total",
			Help: "Events sent, counted per watch.",
		}),
		watchesCut: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_watches_cut_total",
			Help: "Watches closed because the client was too slow.",
		}),
	}
	reg.MustRegister(m.durations, m.requests, m.watchEvents, m.watchesCut, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pontoon_watchers",
		Help: "Open watches and long polls; if it stays below pontoon_watches, watchers leak.",
	}, func() float64 { return float64(m.watchers.Load()) }), prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pontoon_http_requests_in_flight",
		Help: "Requests waiting on the store; above the limit, requests get 429.",
	}, func() float64 { return float64(m.inFlight.Load()) }), prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "pontoon_audit_lines_dropped_total",
		Help: "Lines that could not be written to the audit log, for example because the disk is nearly full.",
	}, func() float64 { return float64(who.AuditDropped.Load()) }))
	return m
}

func (m *httpMetrics) observe(rt *route, method string, status int, took time.Duration) {
	if !slices.Contains(knownMethods, method) {
		method = "other"
	}
	m.durations.WithLabelValues(rt.path, method).Observe(took.Seconds())
	m.requests.WithLabelValues(rt.path, strconv.Itoa(status)).Inc()
}
