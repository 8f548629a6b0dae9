package config

import (
	"fmt"
	"strings"
	"text/tabwriter"
)

// An etcdSetting describes one of etcd's settings, and what Pontoon does with it.
type etcdSetting struct {
	name string // of the flag
	kind string // the type of the value, for the help

	// defaultValue applies if the setting is empty. It is set only where Pontoon uses it. A refused setting is
	// accepted with this value.
	defaultValue string

	treatment treatment
	reason    string // why the setting is ignored or refused, or what a translated setting does
}

// A treatment is what Pontoon does with one of etcd's settings.
type treatment int

const (
	// An ignored setting is listed in a warning.
	ignored treatment = iota

	// A translated setting becomes part of Pontoon's configuration.
	translated

	// A refused setting keeps the member from starting, unless its value turns it off. A setting is refused if ignoring
	// it would make the member less secure than its operator expects, or start it with the wrong data.
	refused
)

// Reasons that several settings share.
const (
	noSelfSigned   = "the member does not create self-signed certificates"
	noRevocation   = "revoked certificates would be accepted"
	noNameFilter   = "certificates with other names would be accepted"
	onePeerCert    = "a member has one certificate for its peers"
	noDiscovery    = "there is no discovery; use --initial-cluster"
	noProxy        = "there is no proxy mode"
	noV2           = "there is no v2 API"
	noBackend      = "there is no bbolt backend"
	ownHistory     = "Pontoon has its own rules for compaction"
	ownSnapshots   = "Pontoon has its own rules for snapshots and the WAL"
	ownLimits      = "Pontoon has its own limits"
	ownChecks      = "Pontoon has its own consistency checks"
	ownConnections = "Pontoon has its own settings for connections"
	ownRaft        = "Pontoon has its own settings for raft"
	ownLog         = "Pontoon has its own logging"
	ownLevels      = "Pontoon uses feature levels instead"
	noTracing      = "there is no distributed tracing"
	oneClientCert  = "only --cert-file and --key-file are used"
	obsolete       = "etcd ignores it too"
)

// experimentalPrefix is the prefix of the only settings that share a row. These settings differ even between etcd's
// patch releases, so a fixed list would reject valid ones.
const experimentalPrefix = "experimental-"

// etcdTable lists the settings of etcd 3.4 to 3.7, in the order of the help. It omits only --version and --help, which
// readEtcdSettings handles, and the flags that etcd accepts for its own coverage tests.
var etcdTable = []etcdSetting{
	{"name", "string", "default", translated, "the member's name"},
	{"data-dir", "path", "", translated, "the data directory (default NAME.etcd)"},
	{"config-file", "path", "", translated, "a YAML or JSON file that replaces all flags and variables"},
	{"listen-client-urls", "URLs", "http://localhost:2379", translated, "serve etcd's API, and /v1 for commands"},
	{"listen-client-http-urls", "URLs", "", translated, "additional addresses for etcd's API"},
	{"enable-grpc-gateway", "bool", "", translated, "false turns off etcd's JSON calls (/v3) and /v1"},
	{"listen-metrics-urls", "URLs", "", translated, "serve metrics and health checks"},
	{"listen-peer-urls", "URLs", "http://localhost:2380", translated, "listen for peers at one of these"},
	{"advertise-client-urls", "URLs", "", translated, "the client URLs in the member list"},
	{"initial-advertise-peer-urls", "URLs", "http://localhost:2380", translated, "the first is the peer URL"},
	{"initial-cluster", "list", "", translated, "the members, as NAME=URL (default: only this member)"},
	{"initial-cluster-state", "string", "new", translated, "new, or existing to join a cluster"},
	{"initial-cluster-token", "string", "etcd-cluster", translated, "distinguishes clusters"},
	{"cert-file", "path", "", translated, "the certificate for https client and metrics URLs"},
	{"key-file", "path", "", translated, "the key of that certificate"},
	{"trusted-ca-file", "path", "", translated, "the CAs for client certificates"},
	{"client-cert-auth", "bool", "", translated, "authenticate clients by their certificate's common name"},
	{"peer-cert-file", "path", "", translated, "the certificate for https peer URLs"},
	{"peer-key-file", "path", "", translated, "the key of that certificate"},
	{"peer-trusted-ca-file", "path", "", translated, "the CAs for peer certificates; required for https"},
	{"peer-client-cert-auth", "bool", "", translated, "with https, members always verify each other"},
	{"cipher-suites", "list", "", translated, "the cipher suites for clients that use TLS 1.2"},
	{"tls-min-version", "string", "", translated, "TLS1.2 or TLS1.3; peers always use TLS 1.3"},
	{"host-whitelist", "list", "*", translated, "the names allowed in a Host header"},
	{"quota-backend-bytes", "number", "0", translated, "limits the memory that the data uses"},
	{"heartbeat-interval", "number", "100", translated, "in milliseconds"},
	{"election-timeout", "number", "1000", translated, "in milliseconds"},
	{"log-level", "string", "", translated, "levels above error are treated as error"},
	{"log-format", "string", "", translated, "json or console"},

	{"auto-tls", "bool", "", refused, noSelfSigned},
	{"peer-auto-tls", "bool", "", refused, noSelfSigned},
	{"client-crl-file", "path", "", refused, noRevocation},
	{"peer-crl-file", "path", "", refused, noRevocation},
	{"client-cert-allowed-cn", "list", "", refused, noNameFilter}, // only in configuration files
	{"client-cert-allowed-hostname", "list", "", refused, noNameFilter},
	{"peer-cert-allowed-cn", "list", "", refused, noNameFilter},
	{"peer-cert-allowed-hostname", "list", "", refused, noNameFilter},
	{"peer-client-cert-file", "path", "", refused, onePeerCert},
	{"peer-client-key-file", "path", "", refused, onePeerCert},
	{"auth-token", "string", "simple", refused, "there are no JWTs; only the default is accepted"},
	{"auth-token-ttl", "number", "", refused, "a login is valid until the password changes"},
	{"wal-dir", "path", "", refused, "the WAL is always in the data directory"},
	{"force-new-cluster", "bool", "", refused, "use pontoon recover"},
	{"discovery", "string", "", refused, noDiscovery},
	{"discovery-srv", "string", "", refused, noDiscovery},
	{"discovery-token", "string", "", refused, noDiscovery},
	{"discovery-endpoints", "list", "", refused, noDiscovery},
	{"proxy", "string", "", refused, noProxy},
	{"config", "path", "", refused, "use --config-file"}, // etcd ignores it, and starts without the file's settings

	{"auto-compaction-mode", "string", "", ignored, ownHistory},
	{"auto-compaction-retention", "string", "", ignored, ownHistory},
	{"compaction-batch-limit", "number", "", ignored, ownHistory},
	{"compaction-sleep-interval", "duration", "", ignored, ownHistory},
	{"snapshot-count", "number", "", ignored, ownSnapshots},
	{"snapshot-catchup-entries", "number", "", ignored, ownSnapshots},
	{"max-snapshots", "number", "", ignored, ownSnapshots},
	{"max-wals", "number", "", ignored, ownSnapshots},
	{"backend-batch-interval", "duration", "", ignored, noBackend},
	{"backend-batch-limit", "number", "", ignored, noBackend},
	{"backend-bbolt-freelist-type", "string", "", ignored, noBackend},
	{"bootstrap-defrag-threshold-megabytes", "number", "", ignored, noBackend},
	{"memory-mlock", "bool", "", ignored, noBackend},
	{"unsafe-no-fsync", "bool", "", ignored, "this setting cannot turn off syncing"},
	{"max-concurrent-streams", "number", "", ignored, ownLimits},
	{"max-learners", "number", "", ignored, ownLimits},
	{"max-request-bytes", "number", "", ignored, ownLimits},
	{"max-txn-ops", "number", "", ignored, ownLimits},
	{"compact-hash-check-time", "duration", "", ignored, ownChecks},
	{"corrupt-check-time", "duration", "", ignored, ownChecks},
	{"initial-election-tick-advance", "bool", "", ignored, ownRaft},
	{"pre-vote", "bool", "", ignored, ownRaft},
	{"strict-reconfig-check", "bool", "", ignored, ownRaft},
	{"grpc-keepalive-interval", "duration", "", ignored, ownConnections},
	{"grpc-keepalive-min-time", "duration", "", ignored, ownConnections},
	{"grpc-keepalive-timeout", "duration", "", ignored, ownConnections},
	{"raft-read-timeout", "duration", "", ignored, ownConnections},
	{"raft-write-timeout", "duration", "", ignored, ownConnections},
	{"socket-reuse-address", "bool", "", ignored, ownConnections},
	{"socket-reuse-port", "bool", "", ignored, ownConnections},
	{"watch-progress-notify-interval", "duration", "", ignored, "Pontoon has its own interval"},
	{"cors", "list", "", ignored, "only other members' consoles may send cross-origin requests"},
	{"bcrypt-cost", "number", "", ignored, "Pontoon has its own settings for password hashes"},
	{"client-cert-file", "path", "", ignored, oneClientCert},
	{"client-key-file", "path", "", ignored, oneClientCert},
	{"peer-skip-client-san-verification", "bool", "", ignored, "Pontoon has its own rules for verifying peers"},
	{"self-signed-cert-validity", "number", "", ignored, noSelfSigned},
	{"tls-max-version", "string", "", ignored, "TLS 1.3 is always allowed"},
	{"debug", "bool", "", ignored, ownLog},
	{"logger", "string", "", ignored, ownLog},
	{"log-output", "list", "", ignored, ownLog},
	{"log-outputs", "list", "", ignored, ownLog},
	{"log-package-levels", "list", "", ignored, ownLog},
	{"enable-log-rotation", "bool", "", ignored, ownLog},
	{"log-rotation-config-json", "string", "", ignored, ownLog},
	{"warning-apply-duration", "duration", "", ignored, ownLog},
	{"warning-unary-request-duration", "duration", "", ignored, ownLog},
	{"metrics", "string", "", ignored, "Pontoon has one set of metrics"},
	{"enable-pprof", "bool", "", ignored, "use PONTOON_LISTEN_DEBUG"},
	{"enable-distributed-tracing", "bool", "", ignored, noTracing},
	{"distributed-tracing-address", "string", "", ignored, noTracing},
	{"distributed-tracing-instance-id", "string", "", ignored, noTracing},
	{"distributed-tracing-sampling-rate", "number", "", ignored, noTracing},
	{"distributed-tracing-service-name", "string", "", ignored, noTracing},
	{"downgrade-check-time", "duration", "", ignored, ownLevels},
	{"next-cluster-version-compatible", "bool", "", ignored, ownLevels},
	{"discovery-cacert", "path", "", ignored, noDiscovery},
	{"discovery-cert", "path", "", ignored, noDiscovery},
	{"discovery-dial-timeout", "duration", "", ignored, noDiscovery},
	{"discovery-fallback", "string", "", ignored, noDiscovery},
	{"discovery-insecure-skip-tls-verify", "bool", "", ignored, noDiscovery},
	{"discovery-insecure-transport", "bool", "", ignored, noDiscovery},
	{"discovery-keepalive-time", "duration", "", ignored, noDiscovery},
	{"discovery-keepalive-timeout", "duration", "", ignored, noDiscovery},
	{"discovery-key", "path", "", ignored, noDiscovery},
	{"discovery-password", "string", "", ignored, noDiscovery},
	{"discovery-proxy", "string", "", ignored, noDiscovery},
	{"discovery-request-timeout", "duration", "", ignored, noDiscovery},
	{"discovery-srv-name", "string", "", ignored, noDiscovery},
	{"discovery-user", "string", "", ignored, noDiscovery},
	{"proxy-dial-timeout", "number", "", ignored, noProxy},
	{"proxy-failure-wait", "number", "", ignored, noProxy},
	{"proxy-read-timeout", "number", "", ignored, noProxy},
	{"proxy-refresh-interval", "number", "", ignored, noProxy},
	{"proxy-write-timeout", "number", "", ignored, noProxy},
	{"enable-v2", "bool", "", ignored, noV2},
	{"v2-deprecation", "string", "", ignored, noV2},
	{"cluster-active-size", "number", "", ignored, obsolete},
	{"cluster-remove-delay", "number", "", ignored, obsolete},
	{"cluster-sync-interval", "number", "", ignored, obsolete},
	{"force", "bool", "", ignored, obsolete},
	{"max-result-buffer", "number", "", ignored, obsolete},
	{"max-retry-attempts", "number", "", ignored, obsolete},
	{"peer-election-timeout", "number", "", ignored, obsolete},
	{"peer-heartbeat-interval", "number", "", ignored, obsolete},
	{"retry-interval", "number", "", ignored, obsolete},
	{"snapshot", "bool", "", ignored, obsolete},
	{"v", "bool", "", ignored, obsolete},
	{"vv", "bool", "", ignored, obsolete},
	{"feature-gates", "list", "", ignored, "Pontoon has no feature gates"},
	{experimentalPrefix + "*", "", "", ignored, "applies to every name with this prefix"},
}

// findEtcdSetting returns the row for a name, and reports whether there is one.
func findEtcdSetting(name string) (etcdSetting, bool) {
	if strings.HasPrefix(name, experimentalPrefix) {
		name = experimentalPrefix + "*"
	}
	for _, setting := range etcdTable {
		if setting.name == name {
			return setting, true
		}
	}
	return etcdSetting{}, false
}

func isEtcdSetting(name string) bool {
	_, found := findEtcdSetting(name)
	return found
}

// EtcdHelp returns the list of etcd's settings, grouped by what Pontoon does with them.
func EtcdHelp() string {
	groups := []string{
		etcdHelpGroup(translated, "Translated settings:"),
		etcdHelpGroup(refused, "Refused settings (the member does not start unless they are empty or off):"),
		etcdHelpGroup(ignored, "Ignored settings (the member lists them in a warning):"),
	}
	return strings.Join(groups, "\n")
}

// etcdHelpGroup returns a heading, followed by one line for each setting with treatment t.
func etcdHelpGroup(t treatment, heading string) string {
	var text strings.Builder
	fmt.Fprintln(&text, heading)

	w := tabwriter.NewWriter(&text, 0, 0, 3, ' ', 0)
	for _, setting := range etcdTable {
		if setting.treatment != t {
			continue
		}
		fmt.Fprintf(w, "  --%s %s\t%s", setting.name, setting.kind, setting.reason)
		if setting.defaultValue != "" {
			fmt.Fprintf(w, " (default %s)", setting.defaultValue)
		}
		fmt.Fprintln(w)
	}
	_ = w.Flush() // writing to a strings.Builder cannot fail
	return text.String()
}
