package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestSizeSpellings(t *testing.T) {
	for text, want := range map[string]byteSize{
		"0":                   0,
		"010":                 10,
		"+64KiB":              64 << 10,
		"4611686018427387903": maxByteSize - 1,
		"64MiB":               64 << 20,
		"64Mi":                64 << 20,
		"64 mib":              64 << 20,
		"64MB":                64e6,
		"64M":                 64e6,
		"0.25GiB":             256 << 20,
		"1TiB":                1 << 40,
	} {
		var got byteSize
		if err := got.Set(text); err != nil || got != want {
			t.Errorf("%q is %d bytes with error %v, want %d", text, got, err, want)
		}
	}
}

func TestInvalidSizes(t *testing.T) {
	for want, texts := range map[string][]string{
		"ambiguous":      {"1,5GiB", "65,536", "65.536", "0.5", "0.5B"},
		"must be a size": {"", "MiB", "-1", "1XB", "1.2.3MiB", "5EiB", "99999999999999999999"},
	} {
		for _, text := range texts {
			if err := new(byteSize).Set(text); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%q gives the error %v, want %q", text, err, want)
			}
		}
	}
}
