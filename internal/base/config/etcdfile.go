package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	// etcd uses this version too. Version 3 rejects repeated keys, and converts text that looks like a date.
	"go.yaml.in/yaml/v2"
)

// This file reads etcd's configuration file.

const (
	topLevel      = ""
	clientSection = "client-transport-security"
	peerSection   = "peer-transport-security"
)

// tlsSections has the only section in which etcd reads each TLS setting that Pontoon honors. Elsewhere, such a setting is
// refused: honoring it would change who may connect after a swap, and ignoring it would leave a port unprotected.
var tlsSections = map[string]string{
	"cert-file":             clientSection,
	"key-file":              clientSection,
	"trusted-ca-file":       clientSection,
	"client-cert-auth":      clientSection,
	"peer-cert-file":        peerSection,
	"peer-key-file":         peerSection,
	"peer-trusted-ca-file":  peerSection,
	"peer-client-cert-auth": peerSection,
	"cipher-suites":         topLevel,
	"tls-min-version":       topLevel,
	"tls-max-version":       topLevel,
}

// readEtcdFile is like readEtcdSettings, but reads a configuration file in YAML or JSON.
func readEtcdFile(path string) (etcdSettings, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("--config-file: %w", err)
	}
	var file map[string]any
	if err := yaml.Unmarshal(text, &file); err != nil { // it handles byte order marks and UTF-16
		return nil, fmt.Errorf("--config-file: %w", err)
	}

	var refused error
	s := etcdSettings{}
	inSections := etcdSettings{}
	for _, key := range slices.Sorted(maps.Keys(file)) {
		section, isSection := file[key].(map[any]any)
		if !isSection && file[key] != nil {
			refused = errors.Join(refused, s.setFromFile(topLevel, key, file[key]))
		}
		for field, value := range section {
			refused = errors.Join(refused, inSections.setFromFile(strings.ToLower(key), fmt.Sprint(field), value))
		}
	}
	maps.Copy(s, inSections)
	return s, refused
}

// setFromFile stores the value of a key in a section of the configuration file, unless the key is refused.
func (s etcdSettings) setFromFile(section, key string, value any) error {
	flag := etcdFlagInSection(section, strings.ToLower(key)) // etcd ignores the case too
	text := yamlText(value)
	isSet := !slices.Contains(falseValues, strings.ToLower(text))
	rightSection, isTLS := tlsSections[flag]
	isMisplaced := isTLS && section != rightSection
	switch {
	case isMisplaced && isSet:
		return fmt.Errorf("--config-file: etcd ignores %s in %s; remove it to keep etcd's behavior, or set %s in %s",
			key, cmp.Or(section, "the top level"), strings.TrimPrefix(flag, "peer-"), cmp.Or(rightSection, "the top level"))
	case isMisplaced:
		return nil
	case isSet && strings.HasSuffix(section, "-security") && !isEtcdSetting(flag):
		// As in etcd, a file may contain unknown keys. But this one may be meant to protect the member.
		return fmt.Errorf("--config-file: unknown setting %s in %s", key, section)
	}
	s[flag] = text
	return nil
}

// etcdFlagInSection returns the name of the flag for a field in a section of the configuration file.
func etcdFlagInSection(section, field string) string {
	side, isTLS := strings.CutSuffix(section, "-transport-security")
	switch {
	case section == topLevel:
		return field
	case !isTLS: // such as discovery-config, in which only some fields have the prefix "discovery-"
		return strings.TrimSuffix(section, "-config") + "-" + strings.TrimPrefix(field, "discovery-")
	case side == "peer" && field == "peer-client-cert-auth": // from an old version of etcd's sample file
		return field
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
