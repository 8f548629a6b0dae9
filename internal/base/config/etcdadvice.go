package config

import (
	"regexp"
	"strings"
	"sync"

	"github.com/spf13/pflag"
)

// Messages are written with Pontoon's flags, which a member does not accept when it runs as etcd. This file rewords the
// messages, so that the code that writes a message does not need to know how the member was started.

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
}

// commandOrFlag matches a command with its arguments, whose flags are not the member's, or else a single flag with the
// character before it.
var commandOrFlag = regexp.MustCompile(`\b(?:etcdctl|etcdutl|pontoon) [a-z]+ [^;")]*|(^|[\s("])--([a-z][a-z-]*)`)

// Reword returns message with the flags and commands that work for this member.
func (c *Config) Reword(message string) string {
	if !c.rewordsAdvice {
		return message
	}
	return EtcdAdvice(message)
}

// EtcdAdvice returns message with Pontoon's flags replaced by settings that a member accepts when it runs as etcd.
func EtcdAdvice(message string) string {
	if !strings.Contains(message, "--") {
		return message
	}
	for _, wording := range etcdWordings {
		message = strings.ReplaceAll(message, wording.pontoon, wording.etcd)
	}
	return commandOrFlag.ReplaceAllStringFunc(message, func(match string) string {
		groups := commandOrFlag.FindStringSubmatch(match)
		before, flag := groups[1], groups[2]
		if flag == "" {
			return match
		}
		return before + settingAsEtcd(flag)
	})
}

// ownFlags returns Pontoon's flags, which must not be changed.
var ownFlags = sync.OnceValue(func() *pflag.FlagSet { return new(Default()).flagSet() })

// settingAsEtcd returns what replaces one of Pontoon's flags: etcd's flag if there is one, and otherwise the variable.
func settingAsEtcd(name string) string {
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
