package core

import (
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pontoon/internal/base/config"
	"pontoon/internal/base/shell"
)

// TimeExamples shows the forms that ParseTime accepts.
var TimeExamples = "5m or 2d (ago), 14:02 (local time), " + shell.Quote("yesterday 17:00") + " or 2030-01-02T14:02:00Z"

// AddMomentFlags adds --revision, and a flag for a time. It returns the query options that they set.
func AddMomentFlags(c *cobra.Command, timeFlag, purpose string) url.Values {
	q := url.Values{}
	c.Flags().Func(timeFlag, purpose+" this `time`:\n"+TimeExamples, func(s string) error {
		t, err := ParseTime(s, time.Now())
		q.Set("at", t.UTC().Format(time.RFC3339))
		return err
	})
	c.Flags().Func("revision", purpose+" revision `N`", func(s string) error {
		if n, err := strconv.ParseInt(s, 10, 64); err != nil || n < 1 {
			return errors.New("must be a positive number")
		}
		q.Set("revision", s)
		return nil
	})
	c.MarkFlagsMutuallyExclusive(timeFlag, "revision")
	return q
}

// ParseTime parses a past time. The default time zone is now.Location().
//
//	5m, 1d12h, 2h ago     a duration before now
//	yesterday             24 hours ago
//	14:02, 14:02:30Z      the latest such time of day, which may be last night
//	yesterday 14:02       also with today, or with a date
//	2030-01-02            the start of that day
func ParseTime(s string, now time.Time) (time.Time, error) {
	if s == "yesterday" {
		s = "1d"
	}
	if age, err := config.ParseDuration(strings.TrimSuffix(s, " ago")); err == nil && age > 0 {
		return now.Add(-age), nil
	}

	t, ok := parseDayAndTime(s, now)
	if !ok {
		return t, errors.New("must be a time such as " + TimeExamples)
	}
	if t.After(now) {
		return t, fmt.Errorf("that is in the future: it is now %s; check the time zone", now.Format(time.RFC3339))
	}
	return t, nil
}

// parseDayAndTime parses a day, a time of day, or both.
func parseDayAndTime(s string, now time.Time) (time.Time, bool) {
	today := now.Format(time.DateOnly)
	yesterday := now.AddDate(0, 0, -1).Format(time.DateOnly)
	s = strings.NewReplacer("today", today, "yesterday", yesterday, " ", "T").Replace(s)
	if strings.Contains(s, "T") {
		return parseDateTime(s, now.Location())
	}
	if t, isDay := parseDateTime(s+"T00:00", now.Location()); isDay {
		return t, true
	}

	for days := 2; ; days-- { // s may name a time zone, which can be up to 26 hours ahead
		t, ok := parseDateTime(now.AddDate(0, 0, days).Format(time.DateOnly)+"T"+s, now.Location())
		if !ok || !t.After(now) {
			return t, ok
		}
	}
}

// parseDateTime parses a time as in RFC 3339, except that the seconds and the offset are optional.
func parseDateTime(s string, zone *time.Location) (time.Time, bool) {
	for _, clock := range []string{"15:04", "15:04:05", "15:04Z07:00", "15:04:05Z07:00"} {
		t, err := time.ParseInLocation(time.DateOnly+"T"+clock, s, zone)
		if err == nil {
			return t, true
		}
	}
	return time.Time{}, false
}
