package storage

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"pontoon/internal/replication/handshake"
	"pontoon/internal/testing/disktest"
)

// Each start is on disk before NextIncarnation returns. A copy of the directory lacks the positions after it, even when it
// has counted more writes of its own.
func TestStartsAreRecorded(t *testing.T) {
	const ahead = 1 << 60 // an incarnation in the data, from a time when the clock was wrong
	d, _ := newTestDir(t, t.TempDir())
	if incarnation, err := d.NextIncarnation(ahead); err != nil || incarnation <= ahead {
		t.Fatal(incarnation, err)
	}
	kept, image := d.StartLog().Position(), disktest.Copy(t, d.Dir)
	d.mustSave(t, hardState(2, 1, 1))
	lost := d.StartLog().Position()

	d = openTestDir(t, image)
	d.mustLoad(t)
	must(t, second(d.NextIncarnation(0)))
	d.mustSave(t, hardState(2, 2, 1))
	d.mustSave(t, hardState(3, 2, 1))
	if h := d.StartLog(); !h.Contains(kept) || h.Contains(lost) || h.Position().Incarnation <= kept.Incarnation {
		t.Errorf("%v must contain %v, but not %v", h, kept, lost)
	}
}

// After any operation, a restart counts exactly the writes that the running member has counted. With fewer, a healthy
// member would retire. With more, it could miss a rollback.
func TestWriteCountSurvivesRestarts(t *testing.T) {
	disktest.SmallSegments(t, 512)
	d, r := newTestDir(t, t.TempDir())
	term, last, state, want := uint64(1), uint64(1), r.State, d.StartLog().Writes
	vote := func() { term++; d.mustSave(t, hardState(term, 1, last)) }
	header := func() SnapshotHeader { return SnapshotHeader{Index: last, Term: term, Members: singleMember()} }
	steps := map[rune]struct {
		writes uint64
		do     func()
	}{
		'v': {1, vote},
		'e': {1, func() { last++; d.mustSave(t, hardState(term, 1, last), entry(last, term)); state.SetApplied(last) }},
		's': {1, func() { d.mustSnapshot(t, header(), state); d.mustPurge(t, header().Index) }},
		'r': {0, func() { d.mustClose(t); d = openTestDir(t, d.Dir); d.mustLoad(t) }},
		'i': {2, func() {
			last += 10
			state.SetApplied(last)
			h := header()
			must(t, errors.Join(second(d.WriteSnapshot(h, state)), d.Install(h.Raft().Metadata, hardState(term, 1, last), nil)))
		}},
	}
	// Long runs of votes fill segments that contain no entries.
	const script = "eeeeseeeesesrvvvvvvvvvvvvvvvvesesr" + "irviivvvvvvvvvvvvvvvvreeeeeesesesr"
	for i, c := range script {
		steps[c].do()
		want += steps[c].writes
		killed := openTestDir(t, disktest.Copy(t, d.Dir))
		killed.mustLoad(t)
		if d.StartLog().Writes != want || killed.StartLog().Writes != want {
			t.Fatalf("after %s: %d writes, and %d after a restart; want %d",
				script[:i+1], d.StartLog().Writes, killed.StartLog().Writes, want)
		}
		killed.mustClose(t)
	}
	if first := filepath.Base(disktest.Segments(t, d.Dir)[0]); first < "0000000000000001" {
		t.Errorf("%s was not purged", first)
	}
}

// An incomplete write does not count, and a member that has written nothing has the zero position.
func TestIncompleteWriteDoesNotCount(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	must(t, d.Bootstrap(1, threeMembers(), nil))
	d.mustLoad(t)
	if h := d.StartLog(); h.Writes != 0 || !slices.Equal(h.Starts, handshake.NewStartLog().Starts) {
		t.Errorf("a new member has the history %v", h)
	}
	d.mustSave(t, hardState(1, 1, 0))
	d.mustSave(t, hardState(1, 1, 0), entry(1, 1))
	dir := disktest.Copy(t, d.Dir)
	disktest.Rewrite(t, disktest.Segments(t, dir)[0], func(b []byte) []byte {
		records := framesOf(b)
		clear(b[records[len(records)-2].end:])
		return b
	})
	must(t, os.Remove(filepath.Join(dir, "synced")))
	d = openTestDir(t, dir)
	if r := d.mustLoad(t); d.StartLog().Writes != 1 || r.Last() != 0 {
		t.Errorf("%d writes, and entry %d", d.StartLog().Writes, r.Last())
	}
}
