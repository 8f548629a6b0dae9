// Package compare measures etcd and Pontoon in turn, and prints the table for docs/reference/performance.md. Run it
// with make compare, on a Linux machine that is otherwise idle. The data is in $TMPDIR, whose disk determines the cost
// of a write.
//
// A test fails if a request fails or a watch misses a change, but never because a store is slow.
package compare

import (
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/dustin/go-humanize"
	"go.etcd.io/etcd/api/v3/version"
)

// store is either etcd or Pontoon.
type store string

const (
	etcd    store = "etcd"
	pontoon store = "Pontoon"
)

// row is a row of the table.
type row struct {
	name    string
	unit    string
	results map[store][]float64 // one for each round
	problem string              // "skipped" or "failed"; the name is then that of the test
}

// table has the rows in the order of their first results.
var table []*row

// backupCost is not part of the table, because etcd writes no backups by itself.
var backupCost = row{unit: "s", results: map[store][]float64{}}

// idleWrites is not part of the table, because etcd's figure can be zero, and the chart shows ratios.
var idleWrites = row{unit: "MiB", results: map[store][]float64{}}

func TestMain(m *testing.M) {
	m.Run() // sets the exit code
	fmt.Printf("\netcd %s and Pontoon at commit %s:\n\n| | etcd | Pontoon |\n|---|---|---|\n", version.Version, commit())
	for _, r := range table {
		fmt.Println(r)
	}
	fmt.Printf("\nCPU time for one of Pontoon's backups of 128 MiB: %s\n", backupCost.cell(pontoon))
	fmt.Printf("Disk writes per day with one idle lease: etcd %s, Pontoon %s\n\n", idleWrites.cell(etcd), idleWrites.cell(pontoon))
}

func commit() string {
	out, err := exec.Command("git", "describe", "--always", "--dirty", "--abbrev=8").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}

// compare calls measure for each round and store, with a new cluster that has no members yet. The stores alternate, so
// that changes in the machine's speed affect both.
func compare(t *testing.T, rounds int, measure func(*cluster)) {
	firstRow := len(table)
	for round := range rounds {
		for _, s := range []store{etcd, pontoon} {
			skipped := false
			passed := t.Run(fmt.Sprintf("%s_%d_of_%d", s, round+1, rounds), func(t *testing.T) {
				defer func() { skipped = t.Skipped() }()
				measure(&cluster{T: t, store: s})
			})
			switch {
			case skipped:
				table = append(table[:firstRow], &row{name: t.Name(), problem: "skipped"})
				return
			case !passed:
				table = append(table[:firstRow], &row{name: t.Name(), problem: "failed"})
				return
			}
		}
	}
}

// report adds the result of this round to a row.
func (c *cluster) report(name string, result float64, unit string) {
	c.Helper()
	c.Logf("%s: %s", name, format(result, unit))
	i := slices.IndexFunc(table, func(r *row) bool { return r.name == name })
	if i < 0 {
		i = len(table)
		table = append(table, &row{name: name, unit: unit, results: map[store][]float64{}})
	}
	table[i].results[c.store] = append(table[i].results[c.store], result)
}

// String returns the row in Markdown. Pontoon's figure is bold if it is worse than etcd's.
func (r *row) String() string {
	theirs, own := r.problem, r.problem
	if r.problem == "" {
		theirs = r.cell(etcd)
		own = r.cell(pontoon)
		if own != theirs && r.etcdIsBetter() {
			own = "**" + own + "**"
		}
	}
	return fmt.Sprintf("| %s | %s | %s |", r.name, theirs, own)
}

func (r *row) cell(s store) string {
	if len(r.results[s]) == 0 { // because of -run
		return "skipped"
	}
	return format(r.median(s), r.unit)
}

func (r *row) etcdIsBetter() bool {
	if strings.Contains(r.name, "per second") {
		return r.median(etcd) > r.median(pontoon)
	}
	return r.median(etcd) < r.median(pontoon)
}

// median returns the median of a store's results, or zero if there are none.
func (r *row) median(s store) float64 {
	sorted := slices.Sorted(slices.Values(r.results[s]))
	if len(sorted) == 0 {
		return 0
	}
	return sorted[len(sorted)/2]
}

// format rounds a result to three significant digits, or to two if it is below 100.
func format(result float64, unit string) string {
	digits := 3
	if result < 100 {
		digits = 2
	}
	rounded, _ := strconv.ParseFloat(strconv.FormatFloat(result, 'g', digits, 64), 64) // it is always a number
	return strings.TrimSpace(humanize.Commaf(rounded) + " " + unit)
}
