package config

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func writeEtcdFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "etcd.yml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// The file means what it means to etcd.
func TestEtcdFileSyntax(t *testing.T) {
	const clients = clientSection + ": "
	for text, want := range map[string]etcdSettings{
		"":                                {},
		"name: a\nname: b":                {"name": "b"},
		"name: a\nname:":                  {},
		`{"name": "a", "name": "b"}`:      {"name": "b"},
		"name: 2024-01-15":                {"name": "2024-01-15"},
		"Name: 2024-01-15T10:00:00Z":      {"name": "2024-01-15T10:00:00Z"},
		"\ufeffname: ü\r\n":               {"name": "ü"},
		"\xff\xfea\x00:\x00 \x00\xfc\x00": {"a": "ü"},
		"a: &n 1_000\nb: *n\nc: [x, z]":   {"a": "1000", "b": "1000", "c": "x,z"},

		clients + "{cert-file: a, cert-file: b}":                 {"cert-file": "b"},
		clients + "{key-file: a}\n" + clients + "{cert-file: b}": {"cert-file": "b"},
		clients + "{<<: {cert-file: a}, key-file: b}":            {"cert-file": "a", "key-file": "b"},

		// A misplaced TLS setting that is turned off has no effect.
		"client-cert-auth: no\ncert-file: ''\nkey-file:\ntls-min-version: TLS1.3":             {"tls-min-version": "TLS1.3"},
		clients + "{client-cert-auth: true}\nx-transport-security: {client-cert-auth: false}": {"client-cert-auth": "true"},
	} {
		if got, err := readEtcdFile(writeEtcdFile(t, text)); err != nil || !maps.Equal(got, want) {
			t.Errorf("%q gives %v with error %v, want %v", text, got, err, want)
		}
	}
}

func TestEtcdFileRefusals(t *testing.T) {
	for text, want := range map[string]string{
		"name: Z\xfcrich":                             "UTF-8",
		"client-cert-auth: true":                      "etcd ignores client-cert-auth in the top level",
		"Trusted-CA-File: ca":                         "or set trusted-ca-file in " + clientSection,
		"peer-cert-file: c":                           "or set cert-file in " + peerSection,
		"peer: {key-file: k}":                         "etcd ignores key-file in peer",
		"clients-transport-security: {cert-file: c}":  "etcd ignores cert-file in clients-transport-security",
		clientSection + ": {peer-cert-file: c}":       "or set cert-file in " + peerSection,
		clientSection + ": {tls-min-version: TLS1.3}": "or set tls-min-version in the top level",
	} {
		_, err := Parse([]string{"etcd", "--config-file", writeEtcdFile(t, text)}, nil)
		wantUsageError(t, text, err, want)
	}
}

func TestEtcdValuesWithDashes(t *testing.T) {
	got, err := readEtcdSettings(strings.Fields("--quota-backend-bytes -1 --pre-vote -name -a --debug"), nil)
	want := etcdSettings{"quota-backend-bytes": "-1", "pre-vote": "true", "name": "-a", "debug": "true"}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("the settings are %v with error %v, want %v", got, err, want)
	}
	for _, args := range []string{"--name", "--name --client-cert-auth", "--name -data-dir=d"} {
		_, err := parseAsEtcd(args)
		wantUsageError(t, args, err, "--name needs a value")
	}
}
