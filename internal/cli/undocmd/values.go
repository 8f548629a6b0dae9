package undocmd

import (
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/diff"

	"pontoon/api"
	"pontoon/internal/cli/display"
)

// Except in a dry run, these limits keep a plan and its confirmation prompt on one screen.
const (
	shownLines       = 20 // no further key is shown after this many lines
	shownLinesPerKey = 12
	shownLineLength  = 160 // characters
)

// formatDifferences returns how a plan changes text values.
func formatDifferences(p *api.Plan, d detail) string {
	texts := slices.DeleteFunc(slices.Clone(p.Values), func(v api.PlanValue) bool {
		return v.CurrentB64 != nil || v.RestoredB64 != nil
	})
	if len(texts) == 0 {
		return ""
	}
	lines := []string{"Values (- now, + afterward):"}
	omitted := p.Changes()
	for _, v := range existingFirst(texts) {
		if d == brief && len(lines) >= shownLines {
			break
		}
		differences := diffLines(v)
		if d == brief {
			differences = shortenDiff(differences)
		}
		lines = append(lines, "  "+display.Key(v.Key))
		for _, line := range display.DiffLines(differences) {
			lines = append(lines, "    "+line)
		}
		omitted--
	}
	if omitted > 0 {
		hint := "--dry-run shows more"
		if d == complete {
			hint = narrowSelectionHint
		}
		lines = append(lines, "  not shown: "+display.CountKeys(omitted)+"; "+hint)
	}
	return strings.Join(lines, "\n") + "\n"
}

// existingFirst moves the keys that a plan creates to the end, because the values that it destroys matter more.
func existingFirst(values []api.PlanValue) []api.PlanValue {
	var existing, missing []api.PlanValue
	for _, v := range values {
		if v.Current == nil {
			missing = append(missing, v)
		} else {
			existing = append(existing, v)
		}
	}
	return append(existing, missing...)
}

// diffLines returns the lines of a unified diff of a key's values, without its headers.
func diffLines(v api.PlanValue) []string {
	// Most values have no final line break, so it is shown, as an empty line, only if the other value lacks it.
	lacksBreak := func(value *string) bool { return value != nil && !strings.HasSuffix(*value, "\n") }
	end := ""
	if lacksBreak(v.Current) || lacksBreak(v.Restored) {
		end = "\n"
	}
	text := func(value *string) []byte {
		if value == nil {
			return nil
		}
		return []byte(*value + end)
	}

	_, hunks, _ := strings.Cut(string(diff.Diff("", text(v.Current), "", text(v.Restored))), "@@\n")
	var lines []string
	for line := range strings.Lines(hunks) {
		if strings.HasPrefix(line, "@@") {
			line = " …"
		}
		lines = append(lines, line[:1]+" "+strings.TrimSuffix(line[1:], "\n"))
	}
	return lines
}

// shortenDiff limits the number and the length of lines.
func shortenDiff(lines []string) []string {
	short := slices.Clone(lines[:min(len(lines), shownLinesPerKey)])
	for i := range short {
		if i+1 < len(short) && short[i][0] == '-' && short[i+1][0] == '+' {
			short[i], short[i+1] = skipCommonStart(short[i], short[i+1])
		}
		if characters := []rune(short[i]); len(characters) > shownLineLength {
			short[i] = string(characters[:shownLineLength]) + "…"
		}
	}
	if !slices.Equal(short, lines) {
		short = append(short, "(shortened; --dry-run shows more)")
	}
	return short
}

// skipCommonStart makes the first difference visible in two long lines of a diff, such as those of compact JSON.
func skipCommonStart(removed, added string) (string, string) {
	a := []rune(removed)
	b := []rune(added)
	common := 1 // the sign
	for common < min(len(a), len(b)) && a[common] == b[common] {
		common++
	}
	if common < shownLineLength/2 {
		return removed, added
	}
	start := common - shownLineLength/4
	return "- …" + string(a[start:]), "+ …" + string(b[start:])
}
