package core

import (
	"testing"
	"time"

	"pontoon/internal/cli/display"
)

var afternoon = time.Date(2030, 1, 12, 14, 30, 0, 0, time.FixedZone("", 3600))

func TestParseTime(t *testing.T) {
	inUTC := map[string]string{
		"5m":                          "12T13:25:00",
		"2h ago":                      "12T11:30:00",
		"1d":                          "11T13:30:00",
		"2d12h":                       "10T01:30:00",
		"yesterday":                   "11T13:30:00",
		"14:02":                       "12T13:02:00",
		"9:02:03":                     "12T08:02:03",
		"13:02Z":                      "12T13:02:00",
		"14:31":                       "11T13:31:00", // last night
		"14:02Z":                      "11T14:02:00",
		"yesterday 9:00":              "11T08:00:00",
		"today 03:00:05":              "12T02:00:05",
		"2030-01-11":                  "10T23:00:00",
		"2030-01-11 23:58":            "11T22:58:00",
		"2030-01-12T10:00:01.5-02:00": "12T12:00:01",
	}
	for text, want := range inUTC {
		got, err := ParseTime(text, afternoon)
		if err != nil || got.UTC().Format("02T15:04:05") != want {
			t.Errorf("%q: %v, %v; want %q", text, got, err, want)
		}
	}
	for _, text := range []string{"today 14:31", "2030-01-13", "-5m", "-1d", "1d-30h", "5", "0", "0d", "d", "25:00", ""} {
		if got, err := ParseTime(text, afternoon); err == nil {
			t.Errorf("%q was accepted as %v", text, got)
		}
	}
}

// A time of day with a time zone means its most recent occurrence, even if the date in that zone differs from the local
// date.
func TestParseTimeInOtherZone(t *testing.T) {
	for _, test := range []struct{ now, text, want string }{
		{"2030-01-12T17:30:00-08:00", "01:05Z", "2030-01-13T01:05:00Z"},
		{"2030-01-12T17:30:00-08:00", "01:35Z", "2030-01-12T01:35:00Z"},
		{"2030-01-12T01:00:00+09:00", "23:00Z", "2030-01-10T23:00:00Z"},
	} {
		now, _ := parseDateTime(test.now, time.UTC)
		got, err := ParseTime(test.text, now)
		if err != nil || got.Format(time.RFC3339) != test.want {
			t.Errorf("at %s, %s is parsed as %v, %v; want %s", test.now, test.text, got, err, test.want)
		}
	}
}

// Users can pass a time from the output to --to.
func TestFormatTime(t *testing.T) {
	for age, want := range map[time.Duration]string{
		time.Second:    "today 14:29:59",
		15 * time.Hour: "yesterday 23:30:00",
		48 * time.Hour: "2030-01-10 14:30:00",
	} {
		then := afternoon.Add(-age).UTC()
		text := display.Time(then, afternoon)
		parsed, err := ParseTime(text, afternoon)
		if text != want || err != nil || !parsed.Equal(then) {
			t.Errorf("%v ago: %q, which is parsed as %v, %v; want %q", age, text, parsed, err, want)
		}
	}
}
