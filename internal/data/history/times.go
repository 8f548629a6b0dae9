package history

import (
	"slices"
	"sort"
	"time"

	"pontoon/internal/data/codec"
)

// Revisions have approximate times, so that people can find the moment before a mistake. A time comes from the clock of
// the member that received the write (kv.Command.Wall), and is part of the replicated state, but does not affect the
// outcome of any command. The history records the first revision of each second. These limits are part of the format.
const (
	maxMarks = 610_000 // more than the seconds in a week; beyond this, the oldest revisions lose their times

	// maxClockLag is how many seconds a clock may be behind the latest mark without starting a new one. Members whose
	// clocks differ a little would otherwise add a mark for each write. A clock that is far ahead, on the other hand,
	// must not give its time to all later writes.
	maxClockLag = 60
)

// mark is the time of a revision, and of the following ones up to the next mark.
type mark struct {
	revision int64
	second   int64 // Unix time
}

func (m *mark) code(c *codec.Coder) {
	codec.Number(c, &m.revision)
	codec.Number(c, &m.second)
}

func (m mark) hash() uint64 { return codec.Fold(0, uint64(m.revision), uint64(m.second)) }

// timeline holds the marks in ascending order of revision. Like contents.events, they are only appended to.
type timeline struct {
	marks []mark
	sum   uint64 // of mark.hash, modulo 2^64
}

func (t *timeline) add(m mark) {
	t.marks = append(t.marks, m)
	t.sum += m.hash()
}

// SetTime records when a new revision was created. The same time applies to all later revisions until the next call.
// second is a Unix time, or 0 if the time is unknown.
func (r *Recorder) SetTime(revision, second int64) {
	t := &r.timeline
	if second > 0 && t.needsMark(second) {
		t.add(mark{revision: revision, second: second})
		t.trim(r.retention.Compacted)
	}
}

// needsMark reports whether a revision that is created in the given second cannot share the latest mark.
func (t *timeline) needsMark(second int64) bool {
	if len(t.marks) == 0 {
		return true
	}
	latest := t.marks[len(t.marks)-1].second
	return second > latest || second < latest-maxClockLag
}

// trim drops the oldest marks while there are too many, or while they only describe revisions before compacted.
func (t *timeline) trim(compacted int64) {
	for len(t.marks) > 1 {
		obsolete := t.marks[1].revision <= compacted
		if !obsolete && len(t.marks) <= maxMarks {
			return
		}
		t.sum -= t.marks[0].hash()
		t.marks = t.marks[1:]
	}
}

// Time returns the second in which a revision was created, or the zero time if that is unknown.
func (h History) Time(revision int64) time.Time { return h.timeline.timeOf(revision) }

func (t *timeline) timeOf(revision int64) time.Time {
	i := sort.Search(len(t.marks), func(i int) bool { return t.marks[i].revision > revision })
	if i == 0 {
		return time.Time{}
	}
	return time.Unix(t.marks[i-1].second, 0).UTC()
}

// FirstTime returns the time of the oldest revision that has one, or the zero time.
func (h History) FirstTime() time.Time {
	if len(h.timeline.marks) == 0 {
		return time.Time{}
	}
	return h.Time(h.timeline.marks[0].revision)
}

// OlderThan returns the latest revision up to which all revisions were created before t, or 0 if there is none. Unlike
// RevisionAt, it is not misled by a single time from a clock that is far behind.
func (h History) OlderThan(t time.Time) int64 {
	if len(h.timeline.marks) == 0 {
		return 0
	}
	for i, m := range h.timeline.marks {
		if m.second < t.Unix() {
			continue
		}
		if i == 0 {
			return 0 // the times of earlier revisions are unknown
		}
		return m.revision - 1
	}
	return h.revision
}

// RevisionAt returns the revision that the store had at the start of the second that contains t, or 0 if the times do
// not reach back that far.
func (h History) RevisionAt(t time.Time) int64 {
	revision := h.revision
	for _, m := range slices.Backward(h.timeline.marks) {
		if m.second < t.Unix() {
			return revision
		}
		revision = m.revision - 1
	}
	return 0
}
