package config

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/tlsutil"
	"go.yaml.in/yaml/v3"

	"pontoon/internal/base/membership"
)

// This file translates etcd's settings into Pontoon's flags. etcdTable says which are translated, ignored or refused.

// ErrVersion is returned by Parse if etcd's command line asks for the version.
var ErrVersion = errors.New("the version was requested")

// etcdSettings are the values of etcd's settings, by flag name.
type etcdSettings map[string]string

// parseEtcd is Parse for etcd's settings. Pontoon's variables apply to everything that those settings leave unset.
func parseEtcd(args, environ []string) (Config, error) {
	c := Default()
	c.AsEtcd = true
	c.PeerFlag = "--listen-peer-urls"

	s, err := readEtcdSettings(args, environ)
	if errors.Is(err, ErrHelp) || errors.Is(err, ErrVersion) {
		return c, err
	}
	if err != nil {
		return c, etcdUsageError(err)
	}

	flags, err := s.translate(&c)
	if err != nil {
		return c, etcdUsageError(err)
	}
	return c.parse(flags, environ)
}

func etcdUsageError(err error) error { return usageError("%v (see pontoon help etcd)", err) }

// readEtcdSettings returns the flags and variables or, as in etcd, only the configuration file if there is one.
func readEtcdSettings(args, environ []string) (etcdSettings, error) {
	s := etcdSettings{}
	for variable, value := range etcdVariables(environ) { // order: the result is a map
		s[etcdFlagName(variable)] = value
	}
	for i := 0; i < len(args); i++ {
		name, value, hasValue := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
		switch {
		case !strings.HasPrefix(args[i], "-"):
			return nil, fmt.Errorf("unexpected argument %q: only flags are allowed; "+
				"for commands such as status and undo, run this binary under the name pontoon", args[i])
		case name == "h", name == "help":
			return nil, ErrHelp
		case name == "version":
			return nil, ErrVersion
		case !isEtcdSetting(name):
			return nil, fmt.Errorf("unknown flag --%s", name)
		case hasValue: // --name=value
		case i+1 < len(args) && !strings.HasPrefix(args[i+1], "-"): // --name value
			i++
			value = args[i]
		default: // --name
			value = "true"
		}
		s[name] = value
	}
	if s["config-file"] == "" {
		return s, nil
	}
	return readEtcdFile(s["config-file"])
}

// etcdVariables returns the variables in environ that are etcd settings. Other programs use the same prefix, for
// example in ETCD_ENDPOINTS.
func etcdVariables(environ []string) map[string]string {
	found := map[string]string{}
	for _, e := range environ {
		variable, value, _ := strings.Cut(e, "=")
		if variable == "ETCD_CONFIG" {
			continue // the flag --config is refused as a likely typo, but scripts use this name for their own purposes
		}
		if strings.HasPrefix(e, "ETCD_") && value != "" && isEtcdSetting(etcdFlagName(variable)) {
			found[variable] = value
		}
	}
	return found
}

func etcdFlagName(variable string) string {
	return strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(variable, "ETCD_"), "_", "-"))
}

// readEtcdFile reads a configuration file in YAML or JSON.
func readEtcdFile(path string) (etcdSettings, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("--config-file: %w", err)
	}
	var file map[string]any
	if err := yaml.Unmarshal(text, &file); err != nil {
		return nil, fmt.Errorf("--config-file: %w", err)
	}

	s := etcdSettings{}
	inSections := etcdSettings{}
	for name, value := range file { // order: the result is a map
		name = strings.ToLower(name) // as in etcd
		section, isSection := value.(map[string]any)
		if !isSection && value != nil {
			s[name] = yamlText(value)
		}
		for field, value := range section { // order: the result is a map
			flag := etcdFlagInSection(name, strings.ToLower(field))
			inSections[flag] = yamlText(value)

			// As in etcd, a file may contain unknown keys. But one that may be meant to protect the member is an error.
			affectsSecurity := strings.HasSuffix(name, "-security") && inSections.isSet(flag)
			if affectsSecurity && !isEtcdSetting(flag) {
				return nil, fmt.Errorf("--config-file: unknown setting %s in %s", field, name)
			}
		}
	}
	maps.Copy(s, inSections)
	return s, nil
}

// etcdFlagInSection returns the name of the flag for a field in a section of the configuration file.
func etcdFlagInSection(section, field string) string {
	side, isTLS := strings.CutSuffix(section, "-transport-security")
	switch {
	case !isTLS: // such as discovery-config, in which only some fields have the prefix "discovery-"
		return strings.TrimSuffix(section, "-config") + "-" + strings.TrimPrefix(field, "discovery-")
	case strings.HasPrefix(field, "allowed-"):
		return side + "-cert-" + field
	case side == "peer" || field == "crl-file":
		return side + "-" + field
	}
	return field
}

// yamlText returns a value as it would be written in a flag.
func yamlText(value any) string {
	switch v := value.(type) {
	case nil:
		return ""
	case float64: // tools write large numbers as 8.589934592e+09
		return strconv.FormatFloat(v, 'f', -1, 64)
	case []any:
		var items []string
		for _, item := range v {
			items = append(items, yamlText(item))
		}
		return strings.Join(items, ",")
	}
	return fmt.Sprint(value)
}

// value returns the value of a setting, or its default if it is empty.
func (s etcdSettings) value(name string) string {
	setting, _ := findEtcdSetting(name)
	return cmp.Or(s[name], setting.defaultValue)
}

// isSet reports whether a setting has a value that does not disable it.
func (s etcdSettings) isSet(name string) bool {
	return !slices.Contains([]string{"", "0", "f", "false", "no", "off"}, strings.ToLower(s[name]))
}

// translate returns Pontoon's flags. It stores the settings that have no flag, and its warnings, in c.
func (s etcdSettings) translate(c *Config) ([]string, error) {
	c.Name = s.value("name")
	flags := map[string]string{}
	if err := s.general(c, flags); err != nil {
		return nil, err
	}
	if err := s.checkSupport(c); err != nil {
		return nil, err
	}
	if err := s.cluster(c, flags); err != nil {
		return nil, err
	}
	if err := s.clientPorts(c, flags); err != nil {
		return nil, err
	}
	if err := s.timing(flags); err != nil {
		return nil, err
	}
	if err := s.tlsOptions(c); err != nil {
		return nil, err
	}

	var args []string
	for _, name := range slices.Sorted(maps.Keys(flags)) {
		if flags[name] != "" {
			args = append(args, "--"+name+"="+flags[name])
		}
	}
	return args, nil
}

// portInList matches the ports in a list of hosts.
var portInList = regexp.MustCompile(`:[0-9]+(,|$)`)

// general translates the settings that each correspond to one flag.
func (s etcdSettings) general(c *Config, flags map[string]string) error {
	flags["data-dir"] = cmp.Or(s["data-dir"], c.Name+".etcd")
	flags["cluster-token"] = s.value("initial-cluster-token")
	flags["log-format"] = s["log-format"]

	switch level := s["log-level"]; level {
	case "dpanic", "panic", "fatal":
		flags["log-level"] = "error"
	default:
		flags["log-level"] = level
	}

	if hosts := s.value("host-whitelist"); !strings.Contains(hosts, "*") {
		flags["allowed-hosts"] = portInList.ReplaceAllString(hosts, "$1")
	}

	quota, err := strconv.ParseInt(s.value("quota-backend-bytes"), 0, 64)
	if err != nil {
		return errors.New("--quota-backend-bytes must be a number of bytes")
	}
	if quota > 0 {
		flags["max-data-bytes"] = fmt.Sprint(max(quota, 1<<20))
	}
	return nil
}

// checkSupport returns an error for the settings that must not be ignored, and adds a warning about ignored ones.
func (s etcdSettings) checkSupport(c *Config) error {
	var refusedFlags, ignoredFlags []string
	for _, name := range slices.Sorted(maps.Keys(s)) {
		setting, known := findEtcdSetting(name) // only a configuration file can have unknown names
		switch {
		case !known, setting.treatment == ignored:
			ignoredFlags = append(ignoredFlags, "--"+name)
		case setting.treatment == refused && s.isSet(name) && s[name] != setting.defaultValue:
			refusedFlags = append(refusedFlags, "--"+name)
		}
	}

	if len(refusedFlags) > 0 {
		return fmt.Errorf("cannot honor %s; settings that affect security or data are never ignored, so remove them "+
			"if you do not need them", strings.Join(refusedFlags, ", "))
	}
	if len(ignoredFlags) > 0 {
		c.Warnings = append(c.Warnings, "these etcd settings are ignored: "+strings.Join(ignoredFlags, ", "))
	}
	return nil
}

var etcdURL = regexp.MustCompile(`^https?://[^/]*:[0-9]+$`)

// urls returns the distinct URLs of a setting, or its default if it has none.
func (s etcdSettings) urls(name string) ([]string, error) {
	setting, _ := findEtcdSetting(name)
	list := cmp.Or(strings.Trim(s[name], ", "), setting.defaultValue)

	var all []string
	for _, u := range splitList(list) {
		u = strings.TrimSuffix(u, "/")
		if !etcdURL.MatchString(u) {
			return nil, fmt.Errorf("--%s: %q is not http://host:port or https://host:port", name, u)
		}
		if !slices.Contains(all, u) {
			all = append(all, u)
		}
	}
	return all, nil
}

func isHTTPS(url string) bool { return strings.HasPrefix(url, "https:") }

// cluster translates the members and the peer port. A member has one peer URL. Its ID in a new cluster is its position
// among the sorted names; package join looks up the IDs in an existing cluster.
func (s etcdSettings) cluster(c *Config, flags map[string]string) error {
	own, err := s.urls("initial-advertise-peer-urls")
	if err != nil {
		return err
	}

	byName := map[string]string{}
	for _, entry := range splitList(cmp.Or(s["initial-cluster"], c.Name+"="+own[0])) {
		name, url, _ := strings.Cut(entry, "=")
		if _, err := membership.ParseURL(url); err != nil {
			return fmt.Errorf("--initial-cluster: %q is not NAME=URL: %w", entry, err)
		}
		if byName[name] == "" { // a member with several URLs is listed once for each; use the first
			byName[name] = url
		}
	}
	names := slices.Sorted(maps.Keys(byName))
	var urls []string
	for _, name := range names {
		urls = append(urls, byName[name])
	}

	self := slices.Index(names, c.Name)
	if self < 0 { // it may have been renamed
		self = slices.Index(urls, own[0])
	}
	state := s.value("initial-cluster-state")
	switch {
	case self < 0:
		return fmt.Errorf("--initial-cluster does not contain this member, whose --name is %s", c.Name)
	case state != "new" && state != "existing":
		return fmt.Errorf("--initial-cluster-state must be new or existing, not %q", state)
	case slices.ContainsFunc(urls, func(u string) bool { return isHTTPS(u) != isHTTPS(urls[0]) }):
		return errors.New("--initial-cluster cannot mix http and https URLs")
	}

	flags["id"] = strconv.Itoa(self + 1)
	flags["cluster"] = strings.Join(urls, ",")
	c.HasPeerURL = s["initial-advertise-peer-urls"] != "" || s["initial-cluster"] != ""
	flags["join"] = strconv.FormatBool(state == "existing")
	return s.peerPort(c, flags, urls[self])
}

// peerPort selects one of the URLs in --listen-peer-urls: own, which is this member's peer URL, if it is listed;
// otherwise the first that other machines can reach; otherwise the first.
func (s etcdSettings) peerPort(c *Config, flags map[string]string, own string) error {
	all, err := s.urls("listen-peer-urls")
	if err != nil {
		return err
	}
	reachable := func(u string) bool { return !isLoopbackHost(membership.Host(u)) }
	listen := all[0]
	if slices.Contains(all, own) {
		listen = own
	} else if i := slices.IndexFunc(all, reachable); i >= 0 {
		listen = all[i]
	}

	if len(all) > 1 {
		c.Warnings = append(c.Warnings, "--listen-peer-urls has several addresses; only "+listen+" is used")
	}
	if isHTTPS(own) && !isHTTPS(listen) {
		return fmt.Errorf("--listen-peer-urls must have an https URL, because the peer URL is %s", own)
	}
	if isHTTPS(listen) && s["peer-trusted-ca-file"] == "" {
		return errors.New("https for peers requires --peer-trusted-ca-file, because members always verify each other")
	}

	_, hostPort, _ := strings.Cut(listen, "://")
	flags["listen-peer"] = hostPort
	return s.certificate(c, flags, "peer-", []string{listen})
}

// clientPorts translates the ports for clients and for metrics.
func (s etcdSettings) clientPorts(c *Config, flags map[string]string) error {
	clients, err := s.urls("listen-client-urls")
	if err != nil {
		return err
	}
	web, err := s.urls("listen-client-http-urls")
	if err != nil {
		return err
	}
	health, err := s.urls("listen-metrics-urls")
	if err != nil {
		return err
	}
	advertised, err := s.urls("advertise-client-urls")
	if err != nil {
		return err
	}

	clients = append(clients, web...)
	flags["listen-etcd"] = strings.Join(clients, ",")
	flags["listen-health"] = strings.Join(health, ",")
	flags["advertise-etcd"] = strings.Join(advertised, ",")

	c.GatewayOff = s["enable-grpc-gateway"] != "" && !s.isSet("enable-grpc-gateway")

	if err := s.certificate(c, flags, "", slices.Concat(clients, health)); err != nil {
		return err
	}
	if s.isSet("client-cert-auth") && flags["cert"] != "" {
		c.CertAuth = CommonName
	}
	return nil
}

// certificate translates the certificate for the ports at urls. prefix is "peer-" or empty.
func (s etcdSettings) certificate(c *Config, flags map[string]string, prefix string, urls []string) error {
	cert := s[prefix+"cert-file"]
	key := s[prefix+"key-file"]
	ca := s[prefix+"trusted-ca-file"]
	verifies := s.isSet(prefix + "client-cert-auth")

	for _, u := range urls {
		switch {
		case !isHTTPS(u):
			if cert != "" || verifies {
				c.Warnings = append(c.Warnings, u+" is served without TLS or client certificate checks, because its scheme is http")
			}
		case cert == "" || key == "":
			return fmt.Errorf("%s requires --%scert-file and --%[2]skey-file", u, prefix)
		case verifies && ca == "":
			return fmt.Errorf("--%sclient-cert-auth requires --%[1]strusted-ca-file", prefix)
		default:
			flags[prefix+"cert"] = cert
			flags[prefix+"key"] = key
			flags[prefix+"ca"] = ca
		}
	}
	return nil
}

// timing translates the heartbeat and the election timeout, which are in milliseconds.
func (s etcdSettings) timing(flags map[string]string) error {
	if s["heartbeat-interval"] == "" && s["election-timeout"] == "" {
		return nil
	}
	heartbeat, err1 := strconv.ParseUint(s.value("heartbeat-interval"), 10, 31)
	election, err2 := strconv.ParseUint(s.value("election-timeout"), 10, 31)
	if err1 != nil || err2 != nil {
		return errors.New("--heartbeat-interval and --election-timeout must be whole numbers of milliseconds")
	}

	// Pontoon requires a heartbeat of at least 10 ms, and an election timeout of 3 to 100 heartbeats.
	heartbeat = max(heartbeat, 10, (election+99)/100)
	flags["heartbeat"] = fmt.Sprint(heartbeat, "ms")
	flags["election-ticks"] = fmt.Sprint(max(election/heartbeat, 3))
	return nil
}

// tlsOptions translates the restrictions on TLS. Peers always use TLS 1.3, which satisfies all of them.
func (s etcdSettings) tlsOptions(c *Config) (err error) {
	c.MinTLS, err = tlsutil.GetTLSVersion(s["tls-min-version"])
	if err != nil {
		return fmt.Errorf("--tls-min-version: %w", err)
	}

	names := splitList(s["cipher-suites"])
	if len(names) == 0 || c.MinTLS == tls.VersionTLS13 { // the cipher suites of TLS 1.3 are not configurable
		return nil
	}
	c.CipherSuites, err = tlsutil.GetCipherSuites(names)
	if err != nil {
		return fmt.Errorf("--cipher-suites: %w", err)
	}
	return nil
}

var etcdFlagNames = strings.NewReplacer(
	"without --join", "with --initial-cluster-state=new",
	"--cluster", "--initial-cluster",
	"--initial-data", "PONTOON_INITIAL_DATA",
)

// WithFlagNames returns a message about joining a cluster, with the names of the settings that the operator has used.
func (c *Config) WithFlagNames(message string) string {
	if c.AsEtcd {
		return etcdFlagNames.Replace(message)
	}
	return message
}
