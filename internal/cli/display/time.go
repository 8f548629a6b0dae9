package display

import (
	"fmt"
	"time"
)

// Time returns a time in the zone of now, in a form that core.ParseTime accepts.
func Time(t, now time.Time) string {
	if t.IsZero() {
		return "unknown"
	}
	t = t.In(now.Location())
	day := t.Format(time.DateOnly)
	switch day {
	case now.Format(time.DateOnly):
		day = "today"
	case now.AddDate(0, 0, -1).Format(time.DateOnly):
		day = "yesterday"
	}
	return day + " " + t.Format(time.TimeOnly)
}

// LocalTime formats a time for a sentence. It names the time zone, so that a wrong one is visible.
func LocalTime(t time.Time) string {
	if t.IsZero() {
		return "an unknown time"
	}
	return Time(t, time.Now()) + t.Local().Format(" MST")
}

// Roughly returns a duration in one unit. A negative one, which is due to a difference between clocks, counts as zero.
func Roughly(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%.0f s", max(d, 0).Seconds())
	case d < 90*time.Minute:
		return fmt.Sprintf("%.0f min", d.Minutes())
	case d < 72*time.Hour:
		return fmt.Sprintf("%.0f h", d.Hours())
	}
	return fmt.Sprintf("%.0f days", d.Hours()/24)
}
