// Package metrics defines the metrics of a member. Their names start with pontoon_.
//
//	met := metrics.New(registry)
//	met.Proposals.Inc()
//	metrics.Register(registry, func() metrics.State { return metrics.State{Term: 3} })
//
// Each API defines the metrics of its requests. etcd's libraries register theirs in the default registry;
// internal/replication/transport exposes those of rafthttp.
package metrics

import (
	"net/http"
	"reflect"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
)

// Events are the metrics that are updated as things happen.
type Events struct {
	Proposals, Failed, Reproposed    prometheus.Counter
	ReadIndexes, ReadRetries         prometheus.Counter
	DroppedMessages, RefusedMessages prometheus.Counter
	LeaderChanges                    prometheus.Counter
	BatchCommands                    prometheus.Histogram
	ReadWait, LogSync, SnapshotWrite prometheus.Histogram
}

// New creates and registers the event metrics.
func New(r prometheus.Registerer) *Events {
	counter := func(name, help string) prometheus.Counter { return Counter(r, name, help) }
	histogram := func(name, help string, first, factor float64, buckets int) prometheus.Histogram {
		return promauto.With(r).NewHistogram(prometheus.HistogramOpts{
			Name:    "pontoon_" + name,
			Help:    help,
			Buckets: prometheus.ExponentialBuckets(first, factor, buckets),
		})
	}
	return &Events{
		Proposals:       counter("proposals_total", "Commands proposed to raft for clients of this member."),
		Failed:          counter("proposals_failed_total", "Commands that were not applied in time, for example for lack of a leader."),
		Reproposed:      counter("reproposed_batches_total", "Batches proposed again after a loss or a change of leader."),
		ReadIndexes:     counter("read_indexes_total", "ReadIndex requests; many reads share one."),
		ReadRetries:     counter("read_index_retries_total", "ReadIndex requests that timed out and were repeated."),
		DroppedMessages: counter("dropped_messages_total", "Messages from peers dropped because a queue was full."),
		RefusedMessages: counter("refused_messages_total", "Invalid messages from peers."),
		LeaderChanges:   counter("leader_changes_total", "How often this member found a leader, new or not."),
		BatchCommands:   histogram("batch_commands", "Commands in one log entry.", 1, 2, 13),
		ReadWait:        histogram("read_index_wait_seconds", "Time until a batch of reads can be served.", .0001, 2, 16),
		LogSync:         histogram("log_sync_seconds", "Time to write to the log and sync it.", .0001, 2, 16),
		SnapshotWrite:   histogram("snapshot_write_seconds", "Time to write a snapshot file.", .001, 4, 10),
	}
}

// State is the part of a member's state that is collected by each scrape. Each field is a gauge; a bool is 1 or 0.
type State struct {
	HasLeader          bool    `name:"has_leader" help:"1 if this member knows a leader."`
	IsLeader           bool    `name:"is_leader" help:"1 if this member is the leader."`
	IsLearner          bool    `name:"is_learner" help:"1 if this member is a learner."`
	Term               uint64  `name:"term" help:"Raft term."`
	Voters             int     `name:"voters" help:"Voting members."`
	ConnectedVoters    int64   `name:"connected_voters" help:"Voters connected to this member, including itself."`
	StalledMembers     int     `name:"stalled_members" help:"Members that answer this leader's heartbeats but receive no log entries."`
	Level              int     `name:"level" help:"Feature level of the cluster."`
	CommittedIndex     uint64  `name:"committed_index" help:"Last committed log entry."`
	AppliedIndex       uint64  `name:"applied_index" help:"Last applied log entry."`
	ApplyLag           int64   `name:"apply_lag_entries" help:"Committed entries that are not applied yet."`
	ProposalsQueued    int     `name:"proposals_queued" help:"Commands waiting to be proposed."`
	Unavailable        bool    `name:"unavailable" help:"1 while this member sends its clients to other members."`
	AwaitingRestore    bool    `name:"awaiting_restore" help:"1 while the cluster refuses clients until pontoon restore has finished."`
	FailingTasks       int     `name:"failing_tasks" help:"Background tasks that are failing; pontoon status describes them."`
	SyncSeconds        float64 `name:"disk_sync_seconds" help:"Current duration of a log write; rises while a write is hung."`
	DiskLow            bool    `name:"disk_low" help:"1 while less than the disk reserve is free, or the volumes are too small."`
	DiskFreeBytes      int64   `name:"disk_free_bytes" help:"Free space on the disk of the data directory."`
	DiskReserveBytes   int64   `name:"disk_reserve_bytes" help:"Minimum free disk space for writes (--disk-reserve)."`
	MemoryLow          bool    `name:"memory_low" help:"1 while writes that add data are rejected because of low memory."`
	DataBytes          int64   `name:"data_bytes" help:"Memory used by the data."`
	MaxDataBytes       int64   `name:"max_data_bytes" help:"Limit of data_bytes: the lowest --max-data-bytes of all voters."`
	Recovering         bool    `name:"recovering" help:"1 while this member catches up after joining or rejoining. It does not vote yet."`
	Diverged           bool    `name:"diverged" help:"1 while this member serves no clients because its data is wrong."`
	Keys               int     `name:"keys" help:"Keys in the store."`
	Revision           int64   `name:"revision" help:"Store revision."`
	CompactRevision    int64   `name:"compact_revision" help:"Revision up to which the history was deleted."`
	HistoryStart       int64   `name:"history_start_timestamp_seconds" help:"Unix time since which changes can be undone; 0 if none."`
	HistoryBytes       int64   `name:"history_bytes" help:"Memory used by the history."`
	StateBytes         int64   `name:"state_bytes" help:"Total size of keys and values."`
	Leases             int     `name:"leases" help:"Leases, including those of keys with a TTL."`
	IdempotencyResults int     `name:"idempotency_results" help:"Results stored for idempotency keys."`
	Watches            int     `name:"watches" help:"Open watches, including disconnected ones that are not closed yet."`
}

// Register registers the gauges of State. Each scrape calls look once.
func Register(r prometheus.Registerer, look func() State) {
	r.MustRegister(gauges(look))
}

// Counter registers and returns a counter. Its name gets the prefix pontoon_.
func Counter(r prometheus.Registerer, name, help string) prometheus.Counter {
	return promauto.With(r).NewCounter(prometheus.CounterOpts{Name: "pontoon_" + name, Help: help})
}

// Func registers a metric whose value is read by each scrape: a counter if its name ends with _total, and otherwise a
// gauge. The name gets the prefix pontoon_.
func Func(r prometheus.Registerer, name string, value func() int64, help string) {
	opts := prometheus.Opts{Name: "pontoon_" + name, Help: help}
	read := func() float64 { return float64(value()) }
	if strings.HasSuffix(name, "_total") {
		promauto.With(r).NewCounterFunc(prometheus.CounterOpts(opts), read)
	} else {
		promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts(opts), read)
	}
}

// Certificates registers a gauge for the earliest expiry time of the certificates that this member depends on.
func Certificates(r prometheus.Registerer, expiry func() time.Time) {
	Func(r, "certificate_end_timestamp_seconds", func() int64 { return expiry().Unix() },
		"The earliest expiry of the certificates and authorities that this member depends on, as a Unix time.")
}

// Backups registers a gauge of when the newest backup of this member was started, a counter of failures, and a
// gauge of whether they continue.
func Backups(r prometheus.Registerer, last func() time.Time, failures func() int64, isFailing func() bool) {
	Func(r, "backup_timestamp_seconds", func() int64 { return last().Unix() },
		"When the newest complete backup of this member was started, as a Unix time; 0 if there is none.")
	Func(r, "backup_failures_total", failures, "Failed attempts to write a backup; each is retried after a pause.")
	failing := func() int64 {
		if isFailing() {
			return 1
		}
		return 0
	}
	Func(r, "backup_failing", failing, "1 while a backup is due, and the latest attempt to write it has failed.")
}

// DroppedLogLines registers a counter of the log lines that could not be written.
func DroppedLogLines(r prometheus.Registerer, dropped func() int64) {
	Func(r, "log_lines_dropped_total", dropped, "Log lines that were dropped because standard error was blocked.")
}

// RequestSeconds are the buckets for request durations. Both APIs use them, so that their histograms can be summed.
var RequestSeconds = []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}

// Handler serves /metrics at one port.
func Handler(g prometheus.Gatherer) http.Handler {
	return promhttp.HandlerFor(g, promhttp.HandlerOpts{MaxRequestsInFlight: 4})
}

// etcdNames lists the names under which etcd's standard alerts and dashboard expect these metrics.
var etcdNames = map[string][]string{
	"pontoon_has_leader":             {"etcd_server_has_leader"},
	"pontoon_is_leader":              {"etcd_server_is_leader"},
	"pontoon_is_learner":             {"etcd_server_is_learner"},
	"pontoon_leader_changes_total":   {"etcd_server_leader_changes_seen_total"},
	"pontoon_committed_index":        {"etcd_server_proposals_committed_total"},
	"pontoon_applied_index":          {"etcd_server_proposals_applied_total"},
	"pontoon_proposals_queued":       {"etcd_server_proposals_pending"},
	"pontoon_proposals_failed_total": {"etcd_server_proposals_failed_total"},
	"pontoon_data_bytes":             {"etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"},
	"pontoon_max_data_bytes":         {"etcd_server_quota_backend_bytes"},
	"pontoon_keys":                   {"etcd_debugging_mvcc_keys_total"},
	"pontoon_watches":                {"etcd_debugging_mvcc_watcher_total"},
}

// WithEtcdNames returns the metrics of g, and copies of some under etcd's names.
func WithEtcdNames(g prometheus.Gatherer) prometheus.Gatherer {
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		all, err := g.Gather()
		for _, f := range all {
			for _, name := range etcdNames[f.GetName()] {
				all = append(all, &dto.MetricFamily{Name: &name, Help: f.Help, Type: f.Type, Metric: f.Metric})
			}
		}
		return all, err
	})
}

// gauges collects the fields of State.
type gauges func() State

// Describe sends nothing, so the registry accepts whatever Collect sends.
func (gauges) Describe(chan<- *prometheus.Desc) {}

func (look gauges) Collect(c chan<- prometheus.Metric) {
	for field, value := range reflect.ValueOf(look()).Fields() {
		desc := prometheus.NewDesc("pontoon_"+field.Tag.Get("name"), field.Tag.Get("help"), nil, nil)
		c <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, number(value))
	}
}

func number(v reflect.Value) float64 {
	if v.Kind() == reflect.Bool {
		if v.Bool() {
			return 1
		}
		return 0
	}
	return v.Convert(reflect.TypeFor[float64]()).Float()
}
