package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/testing/effort"

	"pontoon/internal/base/membership"
	"pontoon/internal/testing/disktest"
)

// If a crash interrupts any step of the start of a recovery, the member continues it.
func TestRecoveryInterrupted(t *testing.T) {
	effort.SkipIfShort(t)
	w := writeLog(t, 30, 20)
	three := threeMembers()
	three.ClusterID = singleMember().ClusterID
	segment := disktest.Segments(t, w.dir)[0]
	end := len(disktest.Used(t, segment))
	disktest.Rewrite(t, segment, func(b []byte) []byte { clear(b[end-600:]); return b })
	for steps := 0; ; steps++ {
		dir := disktest.Copy(t, w.dir)
		d := openTestDir(t, dir)
		must(t, d.openMark())
		a := &recoveryFile{Term: d.mark.term, Cluster: d.owner.cluster, Member: d.owner.member, Number: 1}
		must(t, d.writeRecovery(a))
		all := d.recoverySteps(a)
		if steps > len(all) {
			break
		}
		for _, step := range all[:steps] {
			must(t, step())
		}
		dir = disktest.Copy(t, dir)
		d.mustClose(t)
		for range 2 {
			d := openTestDir(t, dir)
			r, err := d.LoadOrRecover(func() *membership.Table { return three })
			if err != nil {
				t.Fatalf("after %d steps: %v", steps, err)
			}
			if r.Recovering != 1 || r.Snap.Index != 0 || len(r.Entries) > 0 ||
				r.Hard.GetTerm() != 2 || r.Meta.ClusterID != three.ClusterID {
				t.Errorf("after %d steps: %d, hard state %v, %d entries", steps, r.Recovering, r.Hard, len(r.Entries))
			}
			if a, err := d.readRecovery(); err != nil || !a.Moved {
				t.Errorf("after %d steps: each start would repeat the steps: %+v, %v", steps, a, err)
			}
			d.mustClose(t)
			for _, kept := range []string{"wal", "snap"} {
				if _, err := os.Stat(filepath.Join(dir, "damaged-1", kept)); err != nil {
					t.Errorf("after %d steps: %v", steps, err)
				}
			}
		}
	}
}

// If a crash follows the entry that completes a recovery, the next start ends it. If there are only
// entries of terms in which the member must not vote, the recovery continues.
func TestRecoveryEndsAtStart(t *testing.T) {
	for _, x := range []struct {
		term uint64 // the log ends in term 1
		want bool
	}{{1, true}, {2, true}, {0, false}} {
		w := writeLog(t, 10)
		d := openTestDir(t, w.dir)
		a := &recoveryFile{Term: x.term, Cluster: singleMember().ClusterID, Member: 1, Number: 1, Moved: true}
		must(t, d.writeRecovery(a))
		for range 2 {
			r, err := d.Load()
			if err != nil || (r.Recovering != 0) != x.want {
				t.Errorf("no vote up to term %d: %d, %v", x.term, r.Recovering, err)
			} else if r.Last() != 10 {
				t.Errorf("no vote up to term %d: the intact log now ends with entry %d", x.term, r.Last())
			}
			if a, err := d.readRecovery(); err != nil || (a != nil) != x.want {
				t.Errorf("no vote up to term %d: the file exists: %v, %v", x.term, a != nil, err)
			}
			d.mustClose(t)
			d = openTestDir(t, w.dir)
		}
		d.mustClose(t)
	}
}

// If the log is damaged again before the member has caught up, the member remembers the term of the first recovery: it
// may have voted in all terms until then, which the new log does not show.
func TestSecondDamageKeepsTerm(t *testing.T) {
	w := writeLog(t, 30, 20)
	three := threeMembers()
	three.ClusterID = singleMember().ClusterID
	d := openTestDir(t, w.dir)
	earlier := recoveryFile{Term: 9, Cluster: three.ClusterID, Member: 1, Number: 1, Moved: true}
	earlierLog := filepath.Join(w.dir, "damaged-1", "wal")
	must(t, errors.Join(d.writeRecovery(&earlier), os.MkdirAll(earlierLog, 0o700)))
	d.mustClose(t)
	segment := disktest.Segments(t, w.dir)[0]
	end := len(disktest.Used(t, segment))
	disktest.Rewrite(t, segment, func(b []byte) []byte { clear(b[end-600:]); return b })
	d = openTestDir(t, w.dir)
	defer d.mustClose(t)
	r, err := d.LoadOrRecover(func() *membership.Table { return three })
	must(t, err)
	if r.Recovering != earlier.Term || r.Hard.GetTerm() != earlier.Term+1 || len(r.Entries) > 0 {
		t.Errorf("no vote up to term %d, now in term %d with %d entries; want terms %d and %d, and no entries",
			r.Recovering, r.Hard.GetTerm(), len(r.Entries), earlier.Term, earlier.Term+1)
	}
	if got := d.damagedDirs(); !slices.Equal(got, []int{2}) {
		t.Errorf("the directories with damaged files have the numbers %v, want only 2", got)
	}
}

// A damaged file must not allow the member to vote.
func TestDamagedRecoveryFileIsRefused(t *testing.T) {
	effort.SkipIfShort(t)
	w := writeLog(t, 10)
	d := openTestDir(t, w.dir)
	a := &recoveryFile{Term: 9, Cluster: singleMember().ClusterID, Member: 1, Number: 1, Moved: true}
	must(t, d.writeRecovery(a))
	d.mustClose(t)
	good, err := os.ReadFile(filepath.Join(w.dir, "recovering"))
	must(t, err)
	tried := 0
	for bit := range len(good) * 8 {
		bad := slices.Clone(good)
		bad[bit/8] ^= 1 << (bit % 8)
		all := [][]byte{bad}
		if bit%8 == 0 {
			all = append(all, good[:bit/8])
		}
		for _, b := range all {
			must(t, os.WriteFile(filepath.Join(w.dir, "recovering"), b, 0o600))
			tried++
			_, err := Open(w.dir, 1, 2, quietLog)
			if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "recovering") {
				t.Fatalf("%q: %v", b, err)
			}
		}
	}
	if tried < 500 {
		t.Errorf("only %d damaged files were tried", tried)
	}
}

// A member gives up its damaged log only if it is certain of its identity, of the terms in which it may have voted, and
// that the other members have the data.
func TestCheckRecovery(t *testing.T) {
	three := threeMembers()
	self := owner{three.ClusterID, 1}
	removed := &membership.Table{ClusterID: three.ClusterID, Members: three.Members[1:], Removed: []uint64{1}}
	two := &membership.Table{ClusterID: three.ClusterID, Members: three.Members[:2]}
	for _, x := range []struct {
		owner         owner
		term, earlier uint64 // in the file "synced", and of an earlier recovery
		table         *membership.Table
		want          string // part of the error
	}{
		{self, 2, 0, three, "<nil>"},
		{self, 2, UnknownTerm, three, "had not yet determined"},
		{self, 0, 0, three, "does not identify the member"},
		{owner{}, 2, 0, three, "does not identify the member"},
		{owner{three.ClusterID, 2}, 2, 0, three, "belongs to member 2"},
		{owner{7, 1}, 2, 0, three, "belongs to cluster 0000000000000007"},
		{self, 2, 0, nil, "start the others first"},
		{self, 2, 0, removed, "was removed"},
		{self, 2, 0, two, "needs 3 voters"},
	} {
		d := &Store{Dir: t.TempDir(), id: 1, owner: x.owner, mark: syncMark{term: x.term}}
		if x.earlier != 0 {
			must(t, d.Recover(x.earlier))
		}
		if err := d.checkRecovery(x.table); !strings.Contains(fmt.Sprint(err), x.want) {
			t.Errorf("%v, want %q", err, x.want)
		}
	}
}
