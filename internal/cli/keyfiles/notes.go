package keyfiles

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"pontoon/internal/base/errs"
)

// loss is a way in which the keys of a source differ from its files.
type loss struct{ format, noun string }

var (
	ignoredByGit   = loss{"left out %s that Git ignores", "file"}
	convertedByGit = loss{"replaced CRLF with LF, as git add would, in %s", "uncommitted file"}
	leased         = loss{"left out %s with a lease, a session or a lock", "key"}
	consulFolder   = loss{"left out %s of Consul", "folder"}
	consulFlags    = loss{"dropped Consul's flags of %s", "key"}
	consulSection  = loss{"merged %s from Consul's other namespaces or partitions with the default one", "key"}
)

// noter receives each key that is affected by a loss.
type noter func(l loss, key string)

// Notes collects what was left out, dropped or merged while a source was read.
type Notes struct{ tallies []tally }

type tally struct {
	loss
	count   int
	example string
}

// add does nothing if n is nil.
func (n *Notes) add(l loss, key string) {
	if n == nil {
		return
	}
	if i := slices.IndexFunc(n.tallies, func(t tally) bool { return t.loss == l }); i >= 0 {
		n.tallies[i].count++
		return
	}
	n.tallies = append(n.tallies, tally{loss: l, count: 1, example: key})
}

// Lines returns one sentence for each kind of loss.
func (n *Notes) Lines() (lines []string) {
	for _, t := range n.tallies {
		what := fmt.Sprintf(t.format, english.Plural(t.count, t.noun, ""))
		lines = append(lines, what+", such as "+errs.Quote(t.example))
	}
	return lines
}
