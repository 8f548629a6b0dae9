package dryrun

import (
	"fmt"
	"strings"
)

// Verdict says whether a member can be swapped.
type Verdict string

// The verdicts.
const (
	GoAhead Verdict = "the swap can go ahead on this member"
	Refused Verdict = "the swap would be refused on this member"
	Unknown Verdict = "unknown, because there is not enough free memory to read the data"
)

// Report is the result of a dry run. Each list has one line of text per item.
type Report struct {
	Verdict    Verdict  `json:"verdict"`
	Refused    []string `json:"refused_settings,omitempty"`
	Problems   []string `json:"problems,omitempty"` // other reasons for a refusal
	Warnings   []string `json:"warnings,omitempty"`
	Ignored    []string `json:"ignored_settings,omitempty"`
	Data       []string `json:"data,omitempty"`
	Memory     []string `json:"memory,omitempty"`
	Disk       []string `json:"disk,omitempty"`
	NotChecked []string `json:"not_checked,omitempty"`
}

// String returns the verdict, followed by the lists that are not empty.
func (r *Report) String() string {
	return "Verdict: " + string(r.Verdict) + ".\n" +
		section("Refused settings", r.Refused) +
		section("Problems", r.Problems) +
		section("Warnings", r.Warnings) +
		section("Ignored settings", r.Ignored) +
		section("Data", r.Data) +
		section("Memory", r.Memory) +
		section("Disk", r.Disk) +
		section("Not checked", r.NotChecked)
}

func section(heading string, items []string) string {
	if len(items) == 0 {
		return ""
	}
	return "\n" + heading + ":\n  - " + strings.Join(items, "\n  - ") + "\n"
}

// add appends an item to a list.
func add(list *[]string, format string, args ...any) {
	*list = append(*list, fmt.Sprintf(format, args...))
}

// mib formats a number of bytes in MiB, rounded up.
func mib(bytes int64) string { return fmt.Sprint((bytes+1<<20-1)>>20, " MiB") }
