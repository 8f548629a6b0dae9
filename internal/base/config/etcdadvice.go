package config

import (
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/pflag"
)

// Messages are written with Pontoon's flags, which a member does not accept when it runs as etcd. This file rewords the
// messages, so that the code that writes a message does not need to know how the member was started.
// A message names etcd's settings directly only if it cannot occur with Pontoon's flags.

// etcdEquivalents maps Pontoon's flags to the equivalent etcd settings.
var etcdEquivalents = map[string]string{
	"id":             "name",
	"cluster":        "initial-cluster",
	"cluster-token":  "initial-cluster-token",
	"join":           "initial-cluster-state=existing",
	"heartbeat":      "heartbeat-interval",
	"election-ticks": "election-timeout",
	"listen-peer":    "listen-peer-urls",
	"listen-etcd":    "listen-client-urls",
	"listen-health":  "listen-metrics-urls",
	"advertise-etcd": "advertise-client-urls",
	"cert":           "cert-file",
	"key":            "key-file",
	"ca":             "trusted-ca-file",
	"peer-cert":      "peer-cert-file",
	"peer-key":       "peer-key-file",
	"peer-ca":        "peer-trusted-ca-file",
	"allowed-hosts":  "host-whitelist",
	"max-data-bytes": "quota-backend-bytes",
}

// etcdWordings replace advice that cannot be translated flag by flag. Most of it is about --secret-file and --insecure,
// which cannot be combined with etcd's settings even as variables.
var etcdWordings = []struct{ pontoon, etcd string }{
	{", or start the members with --secret-file or --peer-cert", " in --peer-cert-file"},
	{"use Pontoon's flags with --secret-file, or start", "start"},
	{"--replace (or PONTOON_REPLACE=true)", "--replace"},
	{"Check --id, --cluster-token, --data-dir", "Check --data-dir"},
	{"is lost, start it with --replace", "is lost, start it once with --replace"},
	{"its new URL in --cluster", "its new URL in --listen-peer-urls"},
	{
		"does not use TLS: start it with the --secret-file of this member, " +
			"or start this one with --insecure as well until all others have one",
		"does not use TLS, but its peer URL uses https: " +
			"restart it with that URL in --listen-peer-urls, or correct the URL with etcdctl member update",
	},
	{
		"requires TLS, but this member does not use it: " +
			"start it with the --secret-file of the others, or with --cert, --key and --ca",
		"requires TLS, but its peer URL uses http: " +
			"correct the URL with etcdctl member update, or restart the peer with that URL in --listen-peer-urls",
	},
	{
		"the peer has a different secret; compare --secret-file of both",
		"the peer's certificate is from an unknown authority; " +
			"compare its --peer-cert-file with this member's --peer-trusted-ca-file",
	},
}

// replaceAdvice matches the advice to remove a member and add a new one. It captures the old member's ID.
var replaceAdvice = regexp.MustCompile(
	`remove it \(pontoon members remove ([0-9]+) [^"]*?\) and add a new one, for example with ID [0-9]+`)

// replaceWithEtcdctl translates a match of replaceAdvice. etcdctl expects hexadecimal IDs.
func replaceWithEtcdctl(advice string) string {
	id, err := strconv.ParseUint(replaceAdvice.FindStringSubmatch(advice)[1], 10, 64)
	if err != nil {
		return advice
	}
	return "run etcdctl member remove " + strconv.FormatUint(id, 16) + " and etcdctl member add"
}

// commandOrFlag matches a command with its arguments, whose flags are not the member's, or else a single flag with the
// character before it. A name after a slash is not a command, because the data directory ends in /pontoon.
var commandOrFlag = regexp.MustCompile(
	`(?:^|[^\w/])(?:etcdctl|etcdutl|pontoon) [a-z]+ [^;")]*|(^|[\s("])--([a-z][a-z-]*)`)

// Reword returns message with the flags and commands that work for this member. Rewording it again has no effect. The
// message may be an encoded log line, so no replacement may contain characters that JSON escapes.
func (b Behavior) Reword(message string) string {
	if !b.rewordsAdvice {
		return message
	}
	return RewordForEtcd(message)
}

// RewordForEtcd is Behavior.Reword for a member that runs with etcd's settings.
func RewordForEtcd(message string) string {
	if !strings.Contains(message, "--") {
		return message
	}
	for _, wording := range etcdWordings {
		message = strings.ReplaceAll(message, wording.pontoon, wording.etcd)
	}
	message = replaceAdvice.ReplaceAllStringFunc(message, replaceWithEtcdctl)
	return commandOrFlag.ReplaceAllStringFunc(message, func(match string) string {
		groups := commandOrFlag.FindStringSubmatch(match)
		before, flag := groups[1], groups[2]
		if flag == "" {
			return match
		}
		return before + translateFlag(flag)
	})
}

// ownFlags returns Pontoon's flags, which must not be changed.
var ownFlags = sync.OnceValue(func() *pflag.FlagSet { return new(Default()).flagSet() })

// translateFlag returns the equivalent of a Pontoon flag: etcd's flag if there is one, and otherwise the environment
// variable.
func translateFlag(name string) string {
	if equivalent, ok := etcdEquivalents[name]; ok {
		return "--" + equivalent
	}
	flag := ownFlags().Lookup(name)
	switch {
	case flag == nil || isEtcdSetting(name):
		return "--" + name
	case flag.Value.Type() == "bool":
		return Variable(name) + "=true"
	}
	return Variable(name)
}
