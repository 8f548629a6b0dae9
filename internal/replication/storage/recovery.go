package storage

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/membership"
)

// recoveryFile is the content of the file "recovering", which exists while the member recovers. It
// is stored as one line of JSON with a checksum.
type recoveryFile struct {
	Term    uint64 `json:"term"` // the member must not vote in terms up to this one
	Cluster uint64 `json:"cluster_id,string"`
	Member  uint64 `json:"member_id,string"`
	Number  int    `json:"n"` // N in the name of the directory damaged-N
	// Moved is set when the new log is in place. Until then, the next start continues the exchange.
	Moved bool `json:"moved"`
}

// UnknownTerm is used as the term until the other members have reported theirs.
const UnknownTerm = math.MaxUint64

func (d *Store) recoveryPath() string { return filepath.Join(d.Dir, "recovering") }

// readRecovery returns nil if this member is not recovering.
func (d *Store) readRecovery() (*recoveryFile, error) {
	b, err := os.ReadFile(d.recoveryPath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var line string
	if err == nil {
		line, err = verifyChecksum(b)
	}
	a := &recoveryFile{}
	if err == nil {
		err = json.Unmarshal([]byte(line), a)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s is damaged, so it is unknown when this member may vote again: %w; %s",
			ErrRefused, d.recoveryPath(), err, replaceHint)
	}
	return a, nil
}

func (d *Store) writeRecovery(a *recoveryFile) error {
	b, err := json.Marshal(a)
	if err != nil {
		return err
	}
	return writeFileSync(d.recoveryPath(), addChecksum(string(b)))
}

// loadRecovery returns the last term in which this member must not vote, or 0. It ends a recovery
// that a crash interrupted after the entry that completes it.
func (d *Store) loadRecovery(r *Loaded) (term uint64, err error) {
	a, err := d.readRecovery()
	if a == nil || err != nil {
		return 0, err
	}
	if r.LastTerm() > a.Term {
		return 0, d.Recover(0)
	}
	return a.Term, nil
}

// Recover stores durably that this member must not vote in terms up to term, or, if term is 0, that
// it may vote again. An error wraps ErrDisk.
func (d *Store) Recover(term uint64) error {
	var err error
	if term == 0 {
		err = errors.Join(os.Remove(d.recoveryPath()), syncDir(d.Dir))
	} else {
		err = d.writeRecovery(&recoveryFile{Term: term, Cluster: d.owner.cluster, Member: d.owner.member, Moved: true})
	}
	if err != nil {
		return fmt.Errorf("%w: write %s: %w", ErrDisk, d.recoveryPath(), err)
	}
	return nil
}

// LoadOrRecover calls Load. If that finds damage and the other members are a majority without this
// one, LoadOrRecover moves the damaged files to the directory damaged-N and starts with an empty
// log. It calls table only then, for the current member table; nil means that it is not known.
func (d *Store) LoadOrRecover(table func() *membership.Table) (*Loaded, error) {
	r, err := d.Load()
	var damage *damageError
	if !errors.As(err, &damage) {
		return r, err
	}
	if why := d.checkRecovery(table()); why != nil {
		return nil, fmt.Errorf("%w (automatic recovery is not possible: %w)", err, why)
	}
	d.log.Error("this member is recovering: it starts with an empty log and will vote again when it has caught up",
		zap.Error(damage.error))
	if err := d.startRecovery(); err != nil {
		return nil, fmt.Errorf("%w: start recovery: %w", ErrDisk, err)
	}
	return d.Load()
}

// checkRecovery returns an error unless this member can recover: it must be known who the member is
// and in which terms it may have voted, and the others must be a majority without it.
func (d *Store) checkRecovery(m *membership.Table) error {
	old, err := d.readRecovery()
	switch {
	case err != nil:
		return err
	case old != nil && old.Term == UnknownTerm:
		return errors.New("an earlier recovery had not yet determined in which terms this member may have voted")
	case d.owner == owner{} || d.mark.term == 0:
		return fmt.Errorf("%s does not identify the member", filepath.Join(d.Dir, "synced"))
	case d.owner.member != d.id:
		return fmt.Errorf("%s belongs to member %d", d.Dir, d.owner.member)
	case m == nil:
		return errors.New("no other member responds, and no snapshot contains the member table; start the others first")
	case d.owner.cluster != m.ClusterID:
		return fmt.Errorf("%s belongs to cluster %016x, but the other members are in cluster %016x",
			d.Dir, d.owner.cluster, m.ClusterID)
	case m.IsRemoved(d.id):
		return errors.New("this member was removed from the cluster")
	}
	if !m.MajorityWithout(d.id, func(uint64) bool { return true }) {
		return fmt.Errorf("the others are not a majority of the %d voters, so data that only this member had would be lost; "+
			"automatic recovery needs 3 voters", len(m.Voters()))
	}
	return nil
}

// startRecovery moves the damaged files away and creates an empty log. It can be interrupted at any
// point: if the file "recovering" exists, resumeRecovery continues at the next start.
func (d *Store) startRecovery() error {
	old, err := d.readRecovery() // exists if an earlier recovery was not complete
	if err != nil {
		return err
	}
	a := &recoveryFile{Term: d.mark.term, Cluster: d.owner.cluster, Member: d.owner.member, Number: 1}
	if old != nil {
		a.Term = max(a.Term, old.Term)
	}
	for _, n := range d.damagedDirs() {
		a.Number = max(a.Number, n+1)
	}
	if err := d.writeRecovery(a); err != nil {
		return err
	}
	if d.wal != nil {
		// The files are only moved, so data in the wal's buffer is not needed.
		if err := d.wal.Close(); err != nil {
			d.log.Debug("close damaged log", zap.Error(err))
		}
		d.wal = nil
	}
	err = d.markFile.Close()
	d.markFile = nil
	return errors.Join(err, d.resumeRecovery())
}

// resumeRecovery performs the steps of a recovery that has started, if there is one.
func (d *Store) resumeRecovery() error {
	a, err := d.readRecovery()
	if a == nil || a.Moved || err != nil {
		return err
	}
	for _, step := range d.recoverySteps(a) {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// recoverySteps returns the steps that move the damaged files away and create an empty log. Each
// can be repeated.
func (d *Store) recoverySteps(a *recoveryFile) []func() error {
	to := filepath.Join(d.Dir, fmt.Sprint("damaged-", a.Number))
	move := func(name string) error {
		if _, err := os.Stat(filepath.Join(to, name)); err == nil {
			return nil // an earlier attempt has moved it, and the file in d.Dir is new
		}
		if err := os.Rename(filepath.Join(d.Dir, name), filepath.Join(to, name)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	return []func() error{
		func() error { // keep only the newest directory
			for _, n := range d.damagedDirs() {
				if n != a.Number {
					if err := os.RemoveAll(filepath.Join(d.Dir, fmt.Sprint("damaged-", n))); err != nil {
						return err
					}
				}
			}
			return errors.Join(os.MkdirAll(to, 0o700), syncDir(d.Dir))
		},
		func() error { // the new log is shorter than "synced" says
			mark := syncMark{term: a.Term}.encode(owner{a.Cluster, a.Member})
			return writeFileSync(filepath.Join(d.Dir, "synced"), string(mark))
		},
		func() error { return errors.Join(move("wal"), syncDir(to), syncDir(d.Dir)) },
		func() error { return errors.Join(move("snap"), syncDir(to), syncDir(d.Dir)) },
		func() error { return errors.Join(os.MkdirAll(d.SnapshotDir(), 0o700), syncDir(d.Dir)) },
		func() error {
			if wal.Exist(d.LogDir()) {
				return nil
			}
			meta := Metadata{Version: 1, ClusterID: a.Cluster, MemberID: a.Member, Joined: true}
			hs := &raftpb.HardState{Term: new(a.Term + 1), Vote: new(uint64(0)), Commit: new(uint64(0))}
			return d.createLog(meta, func(l *raftLog) error { return l.Save(hs, nil) })
		},
		func() error { a.Moved = true; return d.writeRecovery(a) },
	}
}

// damagedDirs returns the numbers N of the directories damaged-N.
func (d *Store) damagedDirs() (numbers []int) {
	names, err := fs.Glob(os.DirFS(d.Dir), "damaged-*")
	if err != nil {
		return nil // the pattern is well-formed
	}
	for _, name := range names {
		var n int
		if _, err := fmt.Sscanf(name, "damaged-%d", &n); err == nil {
			numbers = append(numbers, n)
		}
	}
	return numbers
}

// SalvageTable returns the member table from the newest snapshot with a readable header and the
// readable part of the log, or nil if there is none. It may be outdated. If the log contains
// changes that may not be committed, the result is the table with the fewest voters.
func (d *Store) SalvageTable() *membership.Table {
	files, err := d.Snapshots()
	if err != nil {
		return nil
	}
	for _, index := range slices.Backward(files) {
		h, err := d.SnapshotHeader(index)
		if err != nil {
			continue
		}
		c, err := readLog(d.LogDir())
		d.log.Debug("read the intact part of the log", zap.Uint64("from", index),
			zap.Int("changes of members", len(c.changes)), zap.Error(err))
		later := slices.DeleteFunc(c.changes, func(e *raftpb.Entry) bool { return e.GetIndex() <= index })
		r := &Loaded{Snap: h, Entries: later}
		committed := r.TableAt(c.hard.GetCommit())
		if all := r.TableAt(math.MaxUint64); len(all.Voters()) < len(committed.Voters()) {
			return all
		}
		return committed
	}
	return nil
}
