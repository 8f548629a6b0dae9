package storage

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/base/flagname"
	"pontoon/internal/data/kv"
	"pontoon/internal/testing/disktest"
)

// writeRetired returns the directory of member 1 of 3, which has retired. Its log ends with entry 20.
func writeRetired(t *testing.T) string {
	t.Helper()
	dir, _ := writeLagging(t, 20, false)
	d := openTestDir(t, dir)
	d.mustRetire(t)
	d.mustClose(t)
	return dir
}

// A retired member is never loaded again, and never looks like a new one, whatever else it loses.
func TestRetire(t *testing.T) {
	dir, owner := writeRetired(t), Owner{ClusterID: threeMembers().ClusterID, MemberID: 1}
	for _, lost := range []string{"LOCK", "wal", "synced", "starts", "snap"} {
		must(t, os.RemoveAll(filepath.Join(dir, lost)))
		d := openTestDir(t, dir)
		if _, err := d.Load(); !errors.Is(err, ErrRetired) || !d.Exists() || ReadOwner(dir) != owner {
			t.Errorf("without %s: %v, exists: %v, owner %+v", lost, err, d.Exists(), ReadOwner(dir))
		}
		d.mustClose(t)
	}
	d := openTestDir(t, dir)
	if _, err := d.Salvage(); !errors.Is(err, ErrRefused) || len(d.SalvageTable().Members) > 0 {
		t.Errorf("Salvage without a snapshot: %v", err)
	}
	disktest.Rewrite(t, d.retiredPath(), func(b []byte) []byte { b[20] ^= 1; return b })
	if _, err := d.Load(); !errors.Is(err, ErrRetired) || !errors.Is(second(d.Retired()), ErrRefused) {
		t.Errorf("with a damaged file: %v, %v", err, second(d.Retired()))
	}
}

// A process with the wrong --id must not retire or salvage another member.
func TestRetireChecksOwner(t *testing.T) {
	d, err := Open(writeLog(t, 3).dir, 2, flagname.Pontoon, quietLog)
	must(t, err)
	defer d.mustClose(t)
	for _, err := range []error{d.Retire(errLost), second(d.Salvage())} {
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "check --id") || present(d.retiredPath()) {
			t.Error(err)
		}
	}
}

// The files of a retired member stay until its successor has caught up, even if that successor retires, too.
func TestSucceed(t *testing.T) {
	d, table := openTestDir(t, writeRetired(t)), threeMembers()
	d.FlagID = 1
	for _, id := range []uint64{4, 5} {
		if id == 5 {
			d.mustRetire(t)
		}
		table = withSuccessor(t, table, d.id)
		must(t, d.Succeed(id, table))
		r, owner := d.mustLoad(t), Owner{table.ClusterID, id, 1}
		if r.Meta.Owner != owner {
			t.Errorf("the owner of the log is %+v, want %+v", r.Meta.Owner, owner)
		}
		if got := ReadOwner(d.Dir); got != owner {
			t.Errorf("ReadOwner returned %+v, want %+v", got, owner)
		}
		if r.Meta.InstanceID != 77 {
			t.Errorf("member %d has the instance ID %d, want 77", id, r.Meta.InstanceID)
		}
		if r.Last() != 0 || r.Hard.GetTerm() != 0 {
			t.Errorf("member %d starts at entry %d in term %d, want 0 for both", id, r.Last(), r.Hard.GetTerm())
		}
		if old, err := d.Salvage(); err != nil || old.Last() != 20 || old.Meta.MemberID != 1 {
			t.Errorf("member %d salvages %+v, %v; want the log of member 1 up to entry 20", id, old, err)
		}
	}
	must(t, errors.Join(d.DeleteOldFiles(), d.DeleteOldFiles()))
	names, err := filepath.Glob(filepath.Join(d.Dir, "old*"))
	if err != nil || len(names) > 0 {
		t.Errorf("left behind: %v, %v", names, err)
	}
}

// After a crash, a start finishes moving the old files. Its new, empty "snap" does not replace the moved one.
func TestMoveOldFilesInterrupted(t *testing.T) {
	d := &Store{Dir: writeRetired(t)}
	must(t, makeDir(d.oldDir()+".tmp"))
	must(t, move("snap", d.Dir, d.oldDir()+".tmp"))
	if old, err := openTestDir(t, d.Dir).Salvage(); err != nil || old.Last() != 20 {
		t.Errorf("Salvage returned %+v, %v; want the log up to entry 20", old, err)
	}
}

// A new cluster can be forced from a member in any stage of its retirement, also with a crash at any step.
func TestForceNewClusterAfterDataLoss(t *testing.T) {
	remove := func(name string) func(*Store) error {
		return func(d *Store) error { return os.RemoveAll(filepath.Join(d.Dir, name)) }
	}
	for name, x := range map[string]struct {
		prepare func(*Store) error
		last    uint64
	}{
		"retired":        {remove("nothing"), 20},
		"without a log":  {remove("wal"), 1},
		"without starts": {remove("starts"), 20},
		"half replaced": {func(d *Store) error {
			return errors.Join(makeDir(d.oldDir()+".tmp"), move("wal", d.Dir, d.oldDir()+".tmp"))
		}, 20},
		"replaced": {func(d *Store) error { return d.Succeed(4, withSuccessor(t, threeMembers(), 1)) }, 20},
	} {
		d := openTestDir(t, writeRetired(t))
		must(t, errors.Join(x.prepare(d), d.Close()))
		d, err := Open(d.Dir, ReadOwner(d.Dir).MemberID, flagname.Pontoon, quietLog)
		must(t, err)
		r, err := d.Salvage()
		if err != nil {
			t.Fatalf("%s: Salvage returned %v, want no error", name, err)
		}
		if r.Last() != x.last {
			t.Fatalf("%s: the salvaged log ends at entry %d, want %d", name, r.Last(), x.last)
		}
		next, err := r.forcedCluster()
		must(t, err)
		must(t, errors.Join(d.writeForced(next), d.Close()))
		for i, step := range d.forceNewSteps() {
			must(t, step())
			crashed := openTestDir(t, disktest.Copy(t, d.Dir))
			got, err := crashed.Load()
			if err != nil || got.Last() != next.Last() || !slices.Equal(got.Table().IDs(), []uint64{1}) {
				t.Errorf("%s, after step %d: %+v, %v", name, i, got, err)
			}
			crashed.mustClose(t)
		}
	}
}

// A member has received a snapshot, but not installed it. Its log continues that snapshot only if it contains the
// snapshot's last entry.
func TestSalvageAfterReceivedSnapshot(t *testing.T) {
	for term, want := range map[uint64]uint64{4: 20, 3: 15, 5: 15} { // the entries have term 4
		d := openTestDir(t, writeRetired(t))
		state := kv.NewClusterState()
		state.SetApplied(15)
		must(t, second(d.WriteSnapshot(SnapshotHeader{Index: 15, Term: term, Members: threeMembers()}, state)))
		r, err := d.Salvage()
		must(t, err)
		if r.Snap.Index != 15 || r.Last() != want {
			t.Errorf("snapshot %d of term %d is followed by entries up to %d, want %d", r.Snap.Index, term, r.Last(), want)
		}
	}
}
