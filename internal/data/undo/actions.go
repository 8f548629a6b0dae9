package undo

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"pontoon/api"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// Many clients change one key at a time: Kubernetes when it deletes a namespace, an import, or a loop in a shell
// script. A person thinks of that as one action. So revisions are listed in one row if
//
//   - they are similar, or belong to the same undo, restore or import (see pattern),
//   - the pauses between them are at most maxPause, unless such a request was only waiting,
//   - the row does not create or delete a key and then change it again, and
//   - the undo of the row includes no other change.
//
// Rows are only a way to display the history. The undo of a row is an ordinary one: a range of revisions, and the keys
// that are both in the row's scope and in the list's filter. Other clients keep writing in that range, so the last
// condition splits a row where these arguments would also select one of their changes.

const (
	maxPause = 2 * time.Second
	// maxOpenRows limits the rows that are extended at the same time, because each change is compared with all of them.
	maxOpenRows = 1000
	// hugeRevision is the number of keys from which a revision starts its row, so that they need not be remembered.
	hugeRevision = 1 << 18
)

// pattern is what the revisions of a row have in common.
type pattern struct {
	author string
	series string // see history.Revision; the keys and kinds of changes in a series do not matter
	// folder is the keys' own folder for writes, so that a heartbeat does not join the writes in other folders. For
	// deletes, it is their first folder, such as "app/" or "/registry/", because a whole tree is often deleted key by key.
	folder        string
	puts, deletes bool
	severalKeys   bool // deleting a prefix is not part of deleting a single key just before
}

func patternOf(r *revision) pattern {
	if r.Series != "" {
		return pattern{author: r.Author, series: r.Series, puts: true, deletes: true}
	}
	p := pattern{
		author:      r.Author,
		folder:      folderOf(prefixOf(r)),
		puts:        r.deletes < r.count,
		deletes:     r.deletes > 0,
		severalKeys: r.count > 1,
	}
	if !p.puts {
		_, subfolders, _ := strings.Cut(strings.TrimLeft(p.folder, "/"), "/")
		p.folder = strings.TrimSuffix(p.folder, subfolders)
	}
	return p
}

// Actions returns the latest rows up to a revision, at most limit of them, in descending order of their last revisions.
func (l *Log) Actions(to int64, limit int) ([]api.Action, error) {
	actions := []api.Action{} // never null in JSON
	g := grouper{log: l, rowsLeft: limit, emit: func(r *row) { actions = append(actions, r.action()) }}
	err := g.run(to)
	slices.SortFunc(actions, newestFirst)
	return actions, err
}

func newestFirst(a, b api.Action) int { return cmp.Compare(b.LastRevision, a.LastRevision) }

// MayStartEarlier reports whether the history may have dropped the first revisions of a row.
func (l *Log) MayStartEarlier(a *api.Action) bool {
	lastDropped := l.History.Time(l.History.Compacted())
	return a.FirstRevision < a.LastRevision && isClose(lastDropped, a.Time)
}

// isClose reports whether two times are known, and at most maxPause apart.
func isClose(a, b time.Time) bool {
	return !a.IsZero() && !b.IsZero() && a.Sub(b).Abs() <= maxPause
}

// lists reports whether a change appears in a row.
func (l *Log) lists(c *history.KeyChange) bool {
	return l.selects(c) && (l.ListLeased || !c.Leased() || l.Keys.names(c.Key))
}

// grouper groups revisions into rows, from the newest revision to the oldest.
type grouper struct {
	log      *Log
	rowsLeft int            // how many more rows may be started
	marked   map[int64]bool // revisions that set row.marked; if there are any, no row is started before the first
	emit     func(*row)     // called for each complete row, in no particular order

	open    []*row   // the rows that an earlier revision can still join; at most one for each pattern
	skipped keyBatch // reused by skipInOtherRows
}

func (g *grouper) run(to int64) error {
	marksLeft := len(g.marked)
	err := g.log.backward(Range{Last: to}, func(r *revision) bool {
		p := patternOf(r)
		g.close(func(open *row) bool {
			continuesSeries := p.series != "" && open.pattern == p
			return !continuesSeries && !isClose(r.Time, open.Time)
		})

		r.keep(g.log.lists)
		if r.count > 0 {
			g.add(r, p)
		}
		if g.marked[r.Number] {
			marksLeft--
			if marksLeft == 0 {
				g.rowsLeft = 0
			}
		}
		return g.rowsLeft > 0 || len(g.open) > 0
	})
	g.close(func(*row) bool { return true })
	return err
}

// add adds a revision to the row with its pattern, and tells the other rows about it.
func (g *grouper) add(r *revision, p pattern) {
	own := g.rowFor(r, p)
	if own != nil {
		own.hasStart = r.count >= hugeRevision
		own.prepend(r, own.hasStart)
		own.marked = own.marked || g.marked[r.Number]
		isPermanent := func(c *history.KeyChange) bool { return !c.Leased() }
		own.undoable = own.undoable || r.has(isPermanent)
	}
	if slices.ContainsFunc(g.open, func(open *row) bool { return open != own }) {
		g.skipInOtherRows(r, own)
	}
}

// rowFor returns the row that a revision joins or starts, or nil if no more rows may be started.
func (g *grouper) rowFor(r *revision, p pattern) *row {
	if i := slices.IndexFunc(g.open, func(open *row) bool { return open.pattern == p }); i >= 0 {
		if g.open[i].accepts(r) {
			return g.open[i]
		}
		g.emit(g.open[i])
		g.open = slices.Delete(g.open, i, i+1)
	}
	if g.rowsLeft == 0 {
		return nil
	}
	return g.start(p, r.first)
}

// keyBatch is a part of the changes of a revision. Both lists are sorted.
type keyBatch struct{ written, deleted []string }

// maxBatchKeys limits a keyBatch, so that a huge revision needs no memory for each key.
const maxBatchKeys = 4096

// skipInOtherRows records a revision in all open rows except its own, which may be nil. It reads the revision only once,
// and each row only searches the batches.
func (g *grouper) skipInOtherRows(r *revision, own *row) {
	batch := &g.skipped
	flush := func() {
		for _, open := range g.open {
			if open != own {
				open.skip(batch)
			}
		}
		batch.written = batch.written[:0]
		batch.deleted = batch.deleted[:0]
	}
	for c := range r.changes {
		if c.Deleted {
			batch.deleted = append(batch.deleted, c.Key)
		} else {
			batch.written = append(batch.written, c.Key)
		}
		if len(batch.written)+len(batch.deleted) == maxBatchKeys {
			flush()
		}
	}
	flush()
}

func (g *grouper) start(p pattern, key string) *row {
	if len(g.open) == maxOpenRows {
		g.emit(g.open[0])
		g.open = g.open[1:]
	}
	g.rowsLeft--
	started := &row{log: g.log, pattern: p, key: key, nearest: -1}
	g.open = append(g.open, started)
	return started
}

// close emits the open rows that are complete.
func (g *grouper) close(isComplete func(*row) bool) {
	g.open = slices.DeleteFunc(g.open, func(open *row) bool {
		complete := isComplete(open)
		if complete {
			g.emit(open)
		}
		return complete
	})
}

// row is a series of similar revisions.
type row struct {
	summary
	log      *Log
	pattern  pattern
	undoable bool // not all of its keys have leases
	marked   bool
	hasStart bool // no earlier revision can join it

	// The scope widens as revisions are added, but always contains key. So to tell whether it has come to contain a
	// skipped change, it is enough to know the longest prefix that any such change shares with key.
	key     string
	nearest int // the length of that prefix, sameKey, or -1 if nothing was skipped

	// deleted is the key of the most recently skipped delete, which is not in nearest yet. If the row turns out to have
	// created that key, as in a job queue, the undo leaves the key missing, so the row does not need to be split.
	deleted string
}

const sameKey = math.MaxInt

// skip records changes that belong to another row.
func (w *row) skip(batch *keyBatch) {
	if w.pattern.puts { // otherwise, the undo is limited to deletes
		w.noteNearest(batch.written)
	}
	if last := len(batch.deleted) - 1; last >= 0 {
		w.note(w.deleted)
		w.noteNearest(batch.deleted[:last])
		w.deleted = batch.deleted[last]
	}
}

// noteNearest has the effect of note for each of the sorted keys. The one that shares the longest prefix with the row's
// key is next to the position where that key would be inserted.
func (w *row) noteNearest(keys []string) {
	i, _ := slices.BinarySearch(keys, w.key)
	if i > 0 {
		w.note(keys[i-1])
	}
	if i < len(keys) {
		w.note(keys[i])
	}
}

// note records that the undo must not select a key. It ignores the empty string.
func (w *row) note(key string) {
	switch key {
	case "":
	case w.key:
		w.nearest = sameKey
	default:
		w.nearest = max(w.nearest, len(record.CommonPrefix(key, w.key)))
	}
}

// accepts reports whether an earlier revision with the row's pattern can join it.
func (w *row) accepts(r *revision) bool {
	// Undoing a wrong value must not delete the key, and after a delete it would be unclear which value to bring back.
	startsOrEndsKey := func(c *history.KeyChange) bool { return w.keys[hashOf(c.Key)] && (c.Deleted || c.Created()) }
	if w.hasStart || r.has(startsOrEndsKey) {
		return false
	}

	createsDeleted := func(c *history.KeyChange) bool { return c.Key == w.deleted && c.Created() }
	if w.deleted != "" && !r.has(createsDeleted) {
		w.note(w.deleted)
	}
	w.deleted = ""

	s := w.undoScope(w.scope.including(r))
	if s.isKey {
		return w.nearest != sameKey
	}
	return w.nearest < len(s.prefix)
}

// undoScope returns the scope to which the undo can be limited. The arguments cannot express the intersection of a
// prefix and a pattern, so a filter with a pattern is used as it is.
func (w *row) undoScope(s scope) scope {
	if !s.isKey && w.log.Keys.hasPattern() {
		return scope{}
	}
	return s
}

// selection returns the log whose changes in the row's range are exactly those of the row.
func (w *row) selection() *Log {
	l := *w.log
	isRange := w.FirstRevision < w.LastRevision
	if isRange || len(l.Keys) > 0 { // once a revision has left the history, the keys select what comes from a backup
		l.Keys = l.Keys.within(w.undoScope(w.scope))
	}
	if isRange && !w.pattern.puts {
		l.NoPuts = true
	}
	return &l
}

// action returns the row as clients see it.
func (w *row) action() api.Action {
	a := w.summary.action()
	if w.undoable {
		a.Undo = w.selection().query(&a)
	}
	return a
}
