package etcdapi

import (
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"go.etcd.io/etcd/api/v3/version"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/metrics"
)

// Monitoring connects a server to the metrics of its member. With the zero value, the server exports nothing.
type Monitoring struct {
	Registry prometheus.Registerer // receives the metrics of calls
	Handler  http.Handler          // serves /metrics
	Public   bool                  // /metrics requires no token, as in etcd
}

// registerConstants exports the member's ID and the version of etcd whose API it implements. Dashboards and alerts find
// clusters and members through these metrics.
func registerConstants(reg prometheus.Registerer, id uint64) {
	export := func(label, value, meaning string) {
		promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name:        "etcd_" + label,
			Help:        "Always 1. The label gives " + meaning + ".",
			ConstLabels: prometheus.Labels{label: value},
		}).Set(1)
	}
	export("server_version", version.Version, "the version of etcd whose API this member implements")
	export("cluster_version", version.Cluster(version.Version), "etcd's version without its patch number")
	export("server_id", strconv.FormatUint(id, 16), "the member's ID in hexadecimal")
}

// callMetrics count gRPC and JSON calls. They have the names and labels that etcd's alerts use.
type callMetrics struct {
	started, handled *prometheus.CounterVec
	seconds          *prometheus.HistogramVec
	received, sent   prometheus.Counter
}

func newCallMetrics(reg prometheus.Registerer) callMetrics {
	f := promauto.With(reg)
	labels := []string{"grpc_type", "grpc_service", "grpc_method"}
	named := func(name, help string) prometheus.CounterOpts { return prometheus.CounterOpts{Name: name, Help: help} }
	return callMetrics{
		started: f.NewCounterVec(named("grpc_server_started_total", "Calls to etcd's API that have started."), labels),
		handled: f.NewCounterVec(named("grpc_server_handled_total", "Calls to etcd's API that have ended."),
			append(labels, "grpc_code")),
		seconds: f.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "grpc_server_handling_seconds",
			Help:    "Latency of unary calls to etcd's API.",
			Buckets: metrics.RequestSeconds,
		}, labels),
		received: f.NewCounter(named("etcd_network_client_grpc_received_bytes_total", "Bytes received from gRPC clients.")),
		sent:     f.NewCounter(named("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients.")),
	}
}

// method holds the labels and the time series of a gRPC method.
type method struct {
	kind, service, name string

	// series looks up the time series once, because each lookup hashes all labels. It does so on first use, so that
	// methods that are never called are not exported.
	series func() methodSeries
}

// methodSeries are the time series that every successful call updates.
type methodSeries struct {
	started, succeeded prometheus.Counter
	seconds            prometheus.Observer // nil for streams
}

const unaryKind = "unary"

func (m *callMetrics) method(kind, service, name string) method {
	lookUp := func() methodSeries {
		series := methodSeries{
			started:   m.started.WithLabelValues(kind, service, name),
			succeeded: m.handled.WithLabelValues(kind, service, name, codes.OK.String()),
		}
		if kind == unaryKind {
			series.seconds = m.seconds.WithLabelValues(kind, service, name)
		}
		return series
	}
	return method{kind: kind, service: service, name: name, series: sync.OnceValue(lookUp)}
}

// streamMethod returns the method of a stream. path is /SERVICE/METHOD.
func (m *callMetrics) streamMethod(path string, clientStreams bool) method {
	service, name, _ := strings.Cut(path[1:], "/")
	if clientStreams {
		return m.method("bidi_stream", service, name)
	}
	return m.method("server_stream", service, name)
}

func (s *Server) serveMetrics(w http.ResponseWriter, r *http.Request) {
	if !s.monitoring.Public {
		_, err := s.core.caller(r.Context())
		if errors.Is(err, errs.AwaitingRestore) {
			writeError(w, http.StatusServiceUnavailable, status.New(codes.Unavailable, err.Error()))
			return
		}
		if err != nil {
			writeError(w, http.StatusUnauthorized, status.New(codes.Unauthenticated, err.Error()+"; send a token, or use --listen-health"))
			return
		}
	}
	s.monitoring.Handler.ServeHTTP(w, r)
}
