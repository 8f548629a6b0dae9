package cli

import (
	"testing"
	"time"
)

func TestParseTime(t *testing.T) {
	now := time.Date(2030, 1, 2, 14, 30, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"5m": "02T13:25:00", "14:02": "02T13:02:00", "9:02:03": "02T08:02:03", "13:02Z": "02T13:02:00",
		"2030-01-01 23:58": "01T22:58:00", "2030-01-02T10:00:01.5-02:00": "02T12:00:01",
		"14:31": "", "14:02Z": "", "-5m": "", "5": "", "0": "", "2030-01-02": "", "": "",
	} {
		got, err := parseTime(text, now)
		if (err != nil) != (want == "") || err == nil && got.UTC().Format("02T15:04:05") != want {
			t.Errorf("%q: %v, %v; want %q", text, got, err, want)
		}
	}
}
