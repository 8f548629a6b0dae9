package config

import (
	"crypto/tls"
	"fmt"
	"strings"
	"testing"
	"time"
)

// Installers set these automatically, so none may keep the member from starting.
func TestEtcdInstallerSettings(t *testing.T) {
	for args, wantIgnored := range map[string]string{
		"--experimental-initial-corrupt-check=true --snapshot-count=10000": "--snapshot-count",
		"--experimental-watch-progress-notify-interval=5s":                 "--experimental-watch-progress-notify-interval",
		"--watch-progress-notify-interval=5s":                              "--watch-progress-notify-interval",
		"--feature-gates=InitialCorruptCheck=true":                         "",
		"--feature-gates=LeaseCheckpoint=true,PriorityRequest=true":        "--feature-gates=PriorityRequest",
		"--feature-gates=Later=true --experimental-later":                  "--experimental-later, --feature-gates=Later",
		"--enable-v2=true":                                                  "--enable-v2",
		"--proxy=off --auth-token-ttl=300 --cors=*":                         "",
		"--bcrypt-cost=10 --strict-reconfig-check --pre-vote":               "",
		"--max-request-bytes=0 --max-txn-ops=0":                             "",
		"--max-request-bytes=33554432 --max-concurrent-streams=4294967295":  "",
		"--auth-token=jwt,pub-key=a,priv-key=b,sign-method=RS256,ttl=10m":   "",
		"--tls-min-version=TLS1.2 --tls-max-version=TLS1.3 --log-outputs=,": "",
	} {
		c, err := parseAsEtcd(args)
		ignored := ""
		for _, warning := range c.AllWarnings() {
			if list, ok := strings.CutPrefix(warning, "these etcd settings are ignored: "); ok {
				ignored = list
			}
		}
		if err != nil || ignored != wantIgnored {
			t.Errorf("%s: ignored %q, want %q; %v", args, ignored, wantIgnored, err)
		}
	}
}

func TestEtcdValuesThatCannotBeHonored(t *testing.T) {
	for args, want := range map[string]string{
		"--max-request-bytes=33554433":                       "--max-request-bytes=33554433; lower it to 33554432",
		"--max-request-bytes=10MB":                           "--max-request-bytes must be a number",
		"--max-txn-ops=10001":                                "--max-txn-ops=10001; lower it to 10000",
		"--bcrypt-cost=11":                                   "--bcrypt-cost=11; lower it to 10",
		"--auth-token=jwt,pub-key=a,sign-method=RS256":       "without priv-key",
		"--auth-token=jwt,priv-key=":                         "without priv-key",
		"--auth-token=jwt,priv-key=k,ttl=10":                 "such as 10m",
		"--auth-token=other":                                 "simple or jwt",
		"--auth-token-ttl=60":                                "--auth-token=jwt with ttl",
		"--tls-max-version=TLS1.2 --peer-cert-file=c":        "peers always use TLS 1.3",
		"--tls-max-version=TLS1.2 --tls-min-version=TLS1.3":  "must not be lower",
		"--enable-log-rotation --log-rotation-config-json={": "--log-rotation-config-json",
	} {
		_, err := parseAsEtcd(args)
		wantUsageError(t, args, err, want)
	}
}

func TestLoginTTL(t *testing.T) {
	for value, want := range map[string]time.Duration{
		"simple":                0,
		"jwt,priv-key=k":        5 * time.Minute,
		"jwt,ttl=4s,priv-key=k": 4 * time.Second,
	} {
		c, err := parseAsEtcd("--auth-token=" + value)
		if err != nil || c.LoginTTL != want {
			t.Errorf("--auth-token=%s gives the TTL %v and error %v, want %v", value, c.LoginTTL, err, want)
		}
	}
}

func TestEtcdOptions(t *testing.T) {
	c, err := parseAsEtcd("--max-request-bytes=10485760 --max-txn-ops=1024 --max-concurrent-streams=7 " +
		"--tls-max-version=TLS1.2 --log-outputs=default,stderr,systemd/journal,stdout,file:///a,b " +
		`--enable-log-rotation --log-rotation-config-json={"maxsize":5,"compress":true} --auth-token=jwt,priv-key=k`)
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprintln(c.EtcdLimits, c.MaxValueBytes, c.MaxTLS == tls.VersionTLS12, c.LogOutputs, *c.LogRotation)
	if want := "{10485760 1024 7} 10485760 true [stderr stdout /a b] {5 0 0 false true}\n"; got != want {
		t.Errorf("got %swant %s", got, want)
	}

	c.ApplyMemoryLimit(256 << 20)
	if share := c.CapBuffer(MaxClientBytes) / 2; share <= 10485760 {
		t.Errorf("on a small member, a token may use only %d bytes for requests", share)
	}
}
