package programs

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

// referenceDir has etcd's results, and in own.txt those that Pontoon promises for its own clients. The saved programs
// hold leases of 10 s, which the outage can end. Clients that do not work with the logins of etcd 3.7 have rows for 3.4.
const referenceDir = "testdata/lifetime"

// result says how a client has fared in an event. Higher is worse, and resultClosed always fails the test.
type result int

const (
	resultOK     result = iota // it has got the next change, written again, or kept its lease
	resultTold                 // it has failed, and its program was told; Patroni has demoted its primary
	resultSilent               // it has failed, and its program was not told
	resultAbsent               // it could not start
	resultClosed               // it is a Go watch, and has ended for another reason than a compaction, such as a login
)

var resultNames = []string{"ok", "told", "silent", "absent", "closed"}

func (r result) String() string { return resultNames[r] }

type cell struct{ row, event string }

// table has the worst result of each row's processes in each event.
type table map[cell]result

func (results table) String() string {
	rows, events := map[string]bool{}, map[string]bool{}
	for at := range results {
		rows[at.row] = true
		events[at.event] = true
	}
	var text strings.Builder
	printLine := func(title string, column func(event string) string) {
		line := fmt.Sprintf("%-22s", title)
		for _, e := range lifeEvents {
			if events[e.name] {
				line += fmt.Sprintf(" | %-7s", column(e.name))
			}
		}
		fmt.Fprintln(&text, strings.TrimSpace(line))
	}
	printLine("client", func(event string) string { return event })
	for _, row := range slices.Sorted(maps.Keys(rows)) {
		printLine(row, func(event string) string {
			if r, ok := results[cell{row, event}]; ok {
				return r.String()
			}
			return ""
		})
	}
	return text.String()
}

// readTable reads a file in the format of table.String.
func readTable(t *testing.T, file string) table {
	t.Helper()
	lines := strings.Split(strings.TrimSpace(harness.ReadFile(t, file)), "\n")
	events := strings.Split(lines[0], "|")[1:]
	results := table{}
	for _, line := range lines[1:] {
		row, rest, _ := strings.Cut(line, "|")
		for i, name := range strings.Split(rest, "|") {
			name = strings.TrimSpace(name)
			if name == "" {
				continue
			}
			r := slices.Index(resultNames, name)
			if r < 0 || i >= len(events) {
				t.Fatalf("%s: unexpected %q in the line %q", file, name, line)
			}
			results[cell{strings.TrimSpace(row), strings.TrimSpace(events[i])}] = result(r)
		}
	}
	return results
}

// updateReference replaces these cells of a reference, and keeps its others.
func updateReference(t *testing.T, name string, results table) {
	t.Helper()
	file := filepath.Join(referenceDir, name)
	saved := table{}
	if _, err := os.Stat(file); !errors.Is(err, fs.ErrNotExist) {
		saved = readTable(t, file)
	}
	maps.Copy(saved, results)
	harness.Must(t, os.WriteFile(file, []byte(saved.String()), 0o644))
}

// compareWithReferences fails the test for each result that is worse than the best one in the references. An upgrade is
// compared with a restart. resultClosed is never accepted, even if etcd has it.
func compareWithReferences(t *testing.T, results table) {
	files, err := filepath.Glob(filepath.Join(referenceDir, "*.txt"))
	harness.Must(t, err)
	references := map[cell][]result{}
	for _, file := range files {
		for at, r := range readTable(t, file) {
			if r == resultClosed {
				r = resultTold
			}
			references[at] = append(references[at], r)
		}
	}
	for at, got := range results {
		saved := references[cell{at.row, strings.Replace(at.event, "upgrade", "restart", 1)}]
		if len(saved) == 0 {
			t.Errorf("%s, %s: there is no reference; save one with -lifetime.etcd", at.row, at.event)
		} else if want := slices.Min(saved); got > want {
			t.Errorf("%s, %s: got %s, want no worse than %s", at.row, at.event, got, want)
		}
	}
}
