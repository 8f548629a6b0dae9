package config

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/tlsutil"
	"golang.org/x/crypto/bcrypt"
)

// This file translates the etcd settings for which Pontoon has no flag.

// number returns the value of a numeric setting, or zero if it is empty and has no default. A value greater than the
// argument most cannot be honored.
func (s etcdSettings) number(name string, most uint64) (uint64, error) {
	n, err := strconv.ParseUint(cmp.Or(s.value(name), "0"), 0, 64)
	if err != nil {
		return 0, fmt.Errorf("--%s must be a number between 0 and %d, not %q", name, most, s[name])
	}
	if n > most {
		return 0, fmt.Errorf("cannot honor --%s=%d; lower it to %d or less", name, n, most)
	}
	return n, nil
}

// tlsVersions translates the range of TLS versions. Peers always use TLS 1.3.
func (s etcdSettings) tlsVersions(c *Config) (err error) {
	c.MinTLS, err = tlsutil.GetTLSVersion(s["tls-min-version"])
	if err != nil {
		return fmt.Errorf("--tls-min-version: %w", err)
	}
	c.MaxTLS, err = tlsutil.GetTLSVersion(s["tls-max-version"])
	if err != nil {
		return fmt.Errorf("--tls-max-version: %w", err)
	}
	if c.MaxTLS != 0 && c.MaxTLS < c.MinTLS {
		return errors.New("--tls-max-version must not be lower than --tls-min-version")
	}
	if c.MaxTLS == tls.VersionTLS12 && s["peer-cert-file"] != "" {
		return errors.New("cannot honor --tls-max-version=TLS1.2, because peers always use TLS 1.3; remove it")
	}
	return nil
}

// cipherSuites translates --cipher-suites. It must be called after tlsVersions.
func (s etcdSettings) cipherSuites(c *Config) (err error) {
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

// accessOptions checks the settings for passwords, logins and cross-origin requests. Most of them change nothing in
// Pontoon, so only values that ask for what it always does are accepted.
func (s etcdSettings) accessOptions(c *Config) error {
	// A higher cost would not slow down an attacker, who can brute-force the Argon2id hash of the same password.
	_, costErr := s.number("bcrypt-cost", uint64(bcrypt.DefaultCost))
	if s["cors"] != "" {
		c.Warnings = append(c.Warnings, "cross-origin requests are rejected, even from the origins in --cors")
	}
	return errors.Join(costErr, s.authToken(c))
}

// defaultLoginTTL is etcd's default for the option ttl of --auth-token=jwt.
const defaultLoginTTL = 5 * time.Minute

// authToken translates --auth-token. Operators choose JWTs to make a login valid on all members and across restarts,
// and to let it expire. Pontoon's tokens have these properties, and clients do not look inside a token.
func (s etcdSettings) authToken(c *Config) error {
	kind, list, _ := strings.Cut(s.value("auth-token"), ",")
	options := map[string]string{}
	for _, option := range splitList(list) {
		name, value, _ := strings.Cut(option, "=")
		options[name] = value
	}
	switch {
	case kind == "simple":
		return nil
	case kind != "jwt":
		return fmt.Errorf("--auth-token must start with simple or jwt, not %q", kind)
	case options["priv-key"] == "":
		return errors.New("cannot honor --auth-token=jwt without priv-key, because tokens that another service issues " +
			"are not accepted; remove it, and let the clients use passwords or certificates")
	}

	ttl, err := time.ParseDuration(cmp.Or(options["ttl"], "0"))
	if err != nil || ttl < 0 {
		return fmt.Errorf("the ttl in --auth-token must be a duration such as 10m, not %q", options["ttl"])
	}
	c.LoginTTL = cmp.Or(ttl, defaultLoginTTL)
	return nil
}

// EtcdLimits are the etcd API limits that etcd's settings can change. Zero selects the default.
type EtcdLimits struct {
	RequestBytes int // size of a request
	TxnOps       int // comparisons of a transaction, and operations in each branch
	Streams      int // concurrent calls on a connection
}

// requestLimits translates the limits on requests.
func (s etcdSettings) requestLimits(c *Config) error {
	requestBytes, requestBytesErr := s.number("max-request-bytes", maxValueLimit)
	txnOps, txnOpsErr := s.number("max-txn-ops", maxTxnOpsLimit)
	streams, streamsErr := s.number("max-concurrent-streams", math.MaxUint32)

	c.EtcdLimits = EtcdLimits{
		RequestBytes: int(requestBytes),
		TxnOps:       int(txnOps),
		Streams:      int(min(streams, math.MaxInt32)),
	}
	if requestBytes > 0 { // the client URLs also serve the HTTP API
		c.MaxValueBytes = int64(requestBytes)
	}
	return errors.Join(requestBytesErr, txnOpsErr, streamsErr)
}

// The items of Config.LogOutputs that are not paths.
const (
	Stderr = "stderr"
	Stdout = "stdout"
)

// LogRotation says when a log file is replaced with a new one, and what happens to the old files. It has the fields of
// etcd's --log-rotation-config-json.
type LogRotation struct {
	MaxSize    int  // of a file, in MiB; zero selects 100
	MaxAge     int  // of old files, in days; zero means no limit
	MaxBackups int  // number of old files; zero means no limit
	LocalTime  bool // old files are named with the local time instead of UTC
	Compress   bool // old files are compressed with gzip
}

// logOutputs translates the settings that say where the log is written.
func (s etcdSettings) logOutputs(c *Config) error {
	var outputs []string
	for output := range strings.SplitSeq(cmp.Or(s["log-outputs"], s["log-output"]), ",") { // paths may contain spaces
		output = strings.TrimPrefix(strings.TrimSpace(output), "file://")
		if output == "default" || output == "systemd/journal" { // systemd connects standard error to the journal
			output = Stderr
		}
		if output != "" && !slices.Contains(outputs, output) {
			outputs = append(outputs, output)
		}
	}
	if len(outputs) > 0 {
		c.LogOutputs = outputs
	}

	if !s.isSet("enable-log-rotation") {
		return nil
	}
	c.LogRotation = &LogRotation{}
	if err := json.Unmarshal([]byte(cmp.Or(s["log-rotation-config-json"], "{}")), c.LogRotation); err != nil {
		return fmt.Errorf("--log-rotation-config-json: %w", err)
	}
	return nil
}
