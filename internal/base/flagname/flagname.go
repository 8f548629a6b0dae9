// Package flagname names a member's settings in messages for its operator.
//
// A member that runs as pontoon etcd does not accept Pontoon's flags, so advice that names one would not work there.
// Each part that gives advice therefore has its member's Style, and asks it for the name:
//
//	fmt.Errorf("the data is too large; raise %s", names.Flag("max-data-bytes"))
//
// Responses to clients always name Pontoon's flags, so they need no Style. Where more than a name differs, the code
// that writes the advice checks the member's config.Behavior.
package flagname

import (
	"slices"
	"strings"
)

// Style is the kind of settings that a member accepts.
type Style int

const (
	// Pontoon is the style of a member with Pontoon's flags, and of the commands. It is the zero value.
	Pontoon Style = iota
	// Etcd is the style of a member that runs as pontoon etcd. It accepts etcd's flags, and Pontoon's variables.
	Etcd
)

// etcdEquivalents maps Pontoon's flags to the equivalent flags of etcd.
var etcdEquivalents = map[string]string{
	"id":               "name",
	"cluster":          "initial-cluster",
	"cluster-token":    "initial-cluster-token",
	"join":             "initial-cluster-state=existing",
	"heartbeat":        "heartbeat-interval",
	"election-ticks":   "election-timeout",
	"listen-peer":      "listen-peer-urls",
	"listen-etcd":      "listen-client-urls",
	"listen-health":    "listen-metrics-urls",
	"advertise-etcd":   "advertise-client-urls",
	"cert":             "cert-file",
	"key":              "key-file",
	"ca":               "trusted-ca-file",
	"peer-cert":        "peer-cert-file",
	"peer-key":         "peer-key-file",
	"peer-ca":          "peer-trusted-ca-file",
	"allowed-hosts":    "host-whitelist",
	"max-data-bytes":   "quota-backend-bytes",
	"client-cert-auth": "client-cert-auth",
	"data-dir":         "data-dir",
	"log-format":       "log-format",
	"log-level":        "log-level",
}

// booleans lists the flags without an equivalent that take no value. Their variables need one.
var booleans = []string{"await-restore", "insecure", "moved", "replace"}

// Flag returns what an operator writes to use the Pontoon flag with this name. For Etcd, that is etcd's flag if there
// is one, and otherwise the environment variable.
func (s Style) Flag(name string) string {
	equivalent, hasEquivalent := etcdEquivalents[name]
	switch {
	case s == Pontoon:
		return "--" + name
	case hasEquivalent:
		return "--" + equivalent
	case slices.Contains(booleans, name):
		return Variable(name) + "=true"
	}
	return Variable(name)
}

// Variable returns the name of the environment variable that can replace a flag.
func Variable(flag string) string {
	return "PONTOON_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}
