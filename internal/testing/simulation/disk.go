package simulation

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/handshake"
	"pontoon/internal/replication/join"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/simulation/engine"
)

// Disk is the disk of a simulated member. It replaces storage.Store. Everything on it is encoded, so later changes in
// memory do not affect it.
//
// It behaves like the worst real disk: Purge immediately deletes everything that it may delete, a power failure removes
// data that was not synced, and the simulation fails if the disk is used after an error.
type Disk struct {
	m          *member
	meta       storage.Metadata
	log        engine.Log
	snaps      map[uint64][]byte // index → complete file
	history    handshake.StartLog
	retired    *storage.Retirement
	instanceID uint64  // instance ID of the successor, once the member has retired
	lineage    lineage // only for the checks
	rejoining  bool    // see world.rejoin

	recorded []uint64 // snapshots that are recorded in the log, oldest first
	failed   bool     // a write has failed: this process must not use the disk again
	full     bool

	fileFailed bool            // writing a snapshot file has failed; the raft loop continues until it learns this
	spoiled    map[uint64]bool // damaged snapshots
	logDamaged bool            // the next start fails

	// Faults that happen once, set by the world.
	failNext bool
	stall    bool
}

func newDisk(m *member) *Disk {
	return &Disk{m: m, snaps: map[uint64][]byte{}, spoiled: map[uint64]bool{}, history: handshake.NewStartLog()}
}

const (
	recFrame    = 'f' // hard state and entries of one Save; a crash never removes only a part
	recSnapshot = 's'
)

var errInjected = errors.New("simulated disk failure")

// ReceiveSnapshot verifies and stores a snapshot file from a leader.
func (d *Disk) ReceiveSnapshot(index uint64, body io.Reader, fits func(storage.SnapshotHeader) error) error {
	b, err := io.ReadAll(body)
	if err != nil {
		return err
	}
	head, err := kv.VerifySnapshot(bytes.NewReader(b))
	if err != nil {
		return err
	}
	h, err := storage.DecodeHeader(head)
	if err == nil {
		err = fits(h)
	}
	if err != nil {
		return err
	}
	if old, err := d.VerifySnapshot(index); err == nil && fits(old) == nil {
		return nil
	}
	d.snaps[index] = b
	delete(d.spoiled, index)
	return nil
}

// must ends the simulation if there is an error that only a bug in the simulation can cause.
func must(err error) {
	if err != nil {
		panic(err) // panic: Run recovers it
	}
}

func encoded(m proto.Message) []byte {
	b, err := proto.Marshal(m)
	must(err)
	return b
}

func frameRecord(hs *raftpb.HardState, ents []*raftpb.Entry) engine.Record {
	return engine.Record{
		Kind: recFrame,
		Data: encoded(&raftpb.Message{
			Term:    new(hs.GetTerm()),
			Vote:    new(hs.GetVote()),
			Commit:  new(hs.GetCommit()),
			Entries: ents,
		}),
	}
}

func frameOf(rec engine.Record) (*raftpb.HardState, []*raftpb.Entry) {
	m := decoded(rec.Data, &raftpb.Message{})
	return &raftpb.HardState{Term: new(m.GetTerm()), Vote: new(m.GetVote()), Commit: new(m.GetCommit())}, m.GetEntries()
}

func snapRecord(m *raftpb.SnapshotMetadata) engine.Record {
	return engine.Record{Kind: recSnapshot, Data: encoded(m)}
}

// bootstrap creates the data directory, like Store.Bootstrap.
func (d *Disk) bootstrap(id uint64, table *membership.Table, joined bool) {
	self, _ := table.Get(id)
	owner := storage.Owner{ClusterID: table.ClusterID, MemberID: id}
	d.meta = storage.Metadata{Version: 1, Owner: owner, InstanceID: self.InstanceID, Joined: joined}
	if joined {
		return
	}
	state := kv.NewState()
	if d.m.w.restores != nil {
		state = kv.NewClosedState()
	}
	state.SetApplied(1)
	h := storage.SnapshotHeader{Index: 1, Term: 1, Members: table}
	d.snaps[1] = d.encodeSnapshot(h, state)
	d.log.Replace([]engine.Record{snapRecord(h.Raft().Metadata),
		frameRecord(&raftpb.HardState{Term: new(uint64(1)), Vote: new(uint64(0)), Commit: new(uint64(1))}, nil)})
}

func (d *Disk) encodeSnapshot(h storage.SnapshotHeader, state *kv.State) []byte {
	head, err := json.Marshal(h)
	must(err)
	var b bytes.Buffer
	must(kv.WriteSnapshot(&b, head, state))
	return b.Bytes()
}

// load reads the oldest usable snapshot, and the log after it, like Store.Load.
func (d *Disk) load() (*storage.Loaded, error) {
	switch {
	case d.retired != nil:
		return nil, storage.ErrRetired
	case d.logDamaged:
		return nil, fmt.Errorf("the log is %w", storage.ErrDamaged)
	}
	r := &storage.Loaded{Format: d.m.w.format(), Meta: d.meta, Hard: &raftpb.HardState{}, State: kv.NewState()}
	var marks []*raftpb.SnapshotMetadata
	var ents []*raftpb.Entry
	for _, rec := range d.log.Records() {
		switch rec.Kind {
		case recFrame:
			var es []*raftpb.Entry
			r.Hard, es = frameOf(rec)
			ents = append(ents, es...)
		case recSnapshot:
			marks = append(marks, decoded(rec.Data, &raftpb.SnapshotMetadata{}))
		}
	}
	marks = slices.DeleteFunc(marks, func(s *raftpb.SnapshotMetadata) bool { return s.GetIndex() > r.Hard.GetCommit() })
	slices.SortFunc(marks, func(a, b *raftpb.SnapshotMetadata) int { return cmp.Compare(a.GetIndex(), b.GetIndex()) })
	err := continueLog(r, ents) // succeeds only if the member has never had a snapshot
	for _, mark := range marks {
		r.Snap, r.State, err = d.ReadSnapshot(mark.GetIndex())
		if err == nil && r.Snap.Term != mark.GetTerm() {
			err = fmt.Errorf("snapshot %d is of term %d, the log expects %d", r.Snap.Index, r.Snap.Term, mark.GetTerm())
		}
		if err == nil {
			err = continueLog(r, ents)
		}
		if err == nil {
			d.recorded = []uint64{r.Snap.Index}
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", storage.ErrDamaged, err)
	}
	if len(marks) > 0 && r.Snap.Index < marks[len(marks)-1].GetIndex() {
		d.m.w.cover.Hit("load/older snapshot")
	}
	d.log.Sync()
	d.removeSnapshots(func(i uint64) bool { return i != r.Snap.Index })
	return r, nil
}

// continueLog sets r.Entries to the log after r.Snap, and checks it. ents are in the order in which they were written.
func continueLog(r *storage.Loaded, ents []*raftpb.Entry) error {
	r.Entries = nil
	for _, e := range ents {
		for len(r.Entries) > 0 && r.Entries[len(r.Entries)-1].GetIndex() >= e.GetIndex() { // e replaces them
			r.Entries = r.Entries[:len(r.Entries)-1]
		}
		if e.GetIndex() > r.Snap.Index {
			r.Entries = append(r.Entries, e)
		}
	}
	return r.Check("sim")
}

// removeSnapshots deletes the snapshots whose index is obsolete.
func (d *Disk) removeSnapshots(obsolete func(index uint64) bool) {
	maps.DeleteFunc(d.snaps, func(i uint64, _ []byte) bool { return obsolete(i) })
	maps.DeleteFunc(d.spoiled, func(i uint64, _ bool) bool { return obsolete(i) })
	d.recorded = slices.DeleteFunc(d.recorded, obsolete)
}

func decoded[M proto.Message](b []byte, m M) M {
	must(proto.Unmarshal(b, m))
	return m
}

// use fails the simulation if the node uses the disk after an error.
func (d *Disk) use(what string) {
	if d.failed {
		d.m.w.failf("member %d: %s after the disk had failed", d.m.id, what)
	}
}

// maybeFail returns an error if this write should fail. A part of the data may be on disk nevertheless.
func (d *Disk) maybeFail() error {
	if !d.failNext {
		return nil
	}
	d.failNext, d.failed = false, true
	d.m.w.mark("disk fails", d.m)
	return fmt.Errorf("%w: %w", storage.ErrDisk, errInjected)
}

// Save writes and syncs the hard state and the entries. The process may crash at each step.
func (d *Disk) Save(hs *raftpb.HardState, ents []*raftpb.Entry) error {
	d.use("save")
	w, p := d.m.w, d.m.process
	w.crashPoint(p, "before a save", 2)
	d.log.Append(recFrame, frameRecord(hs, ents).Data)
	if err := d.maybeFail(); err != nil {
		return err
	}
	w.crashPoint(p, "before a sync", 2)
	d.log.Sync()
	d.countWrite()
	w.invariants.saved(d.m, hs, ents)
	w.crashPoint(p, "after a save", 2)
	w.line(d.m.id, "save", uint64(len(ents)), hs.GetTerm(), hs.GetCommit(), "")
	return nil
}

// countWrite is called after each synced write to the log.
func (d *Disk) countWrite() {
	d.history.Writes++
	d.m.w.recordWrite(d)
}

// SaveSnapshot records a snapshot file in the log.
func (d *Disk) SaveSnapshot(m *raftpb.SnapshotMetadata) error {
	d.use("saveSnapshot")
	if d.snaps[m.GetIndex()] == nil {
		d.m.w.failf("member %d: recorded snapshot %d, which is not on its disk", d.m.id, m.GetIndex())
	}
	d.m.w.crashPoint(d.m.process, "before a snapshot is recorded", 20)
	d.log.Append(recSnapshot, snapRecord(m).Data)
	if err := d.maybeFail(); err != nil {
		return err
	}
	d.log.Sync()
	d.countWrite()
	d.recorded = append(d.recorded, m.GetIndex())
	d.m.w.crashPoint(d.m.process, "after a snapshot is recorded", 20)
	return nil
}

// Install replaces the log with one that begins after a snapshot from a leader.
func (d *Disk) Install(m *raftpb.SnapshotMetadata, hs *raftpb.HardState, ents []*raftpb.Entry) error {
	d.use("install")
	d.m.w.crashPoint(d.m.process, "before an install", 30)
	if err := d.maybeFail(); err != nil {
		return err
	}
	d.log.Replace([]engine.Record{snapRecord(m), frameRecord(hs, ents)})
	d.countWrite()
	d.recorded = []uint64{m.GetIndex()}
	d.m.w.invariants.replaced(d.m, m.GetIndex(), m.GetTerm())
	d.m.w.invariants.saved(d.m, hs, ents)
	d.m.w.mark("installs a snapshot", d.m)
	d.m.w.crashPoint(d.m.process, "after an install", 30)
	return nil
}

// Release does nothing, because Purge deletes the old log.
func (d *Disk) Release(uint64) error { d.use("release"); return nil }

// Purge deletes the snapshots before oldest, and all of the log that only they need. The real disk deletes whole
// segments, so it may keep more.
func (d *Disk) Purge(oldest uint64) error {
	d.removeSnapshots(func(i uint64) bool { return i < oldest })
	all := d.log.Records()
	synced := len(all) - d.log.Unsynced()
	// The log is deleted from its beginning, in the order in which it was written. So everything that was written after
	// entry oldest remains, even if later records replace it.
	from := 0
	for i, rec := range all[:synced] {
		if rec.Kind != recFrame {
			continue
		}
		if _, ents := frameOf(rec); slices.ContainsFunc(ents, func(e *raftpb.Entry) bool { return e.GetIndex() == oldest }) {
			from = i
		}
	}
	kept := slices.Clone(all[from:synced])
	tail := slices.Clone(all[synced:])
	d.log.Replace(kept)
	for _, rec := range tail {
		d.log.Append(rec.Kind, rec.Data)
	}
	return nil
}

// WriteSnapshot writes a snapshot file, and returns its size in bytes.
func (d *Disk) WriteSnapshot(h storage.SnapshotHeader, state *kv.State) (int64, error) {
	d.use("writeSnapshot")
	if err := d.maybeFail(); err != nil {
		d.failed, d.fileFailed = false, true // the raft loop does not know it yet
		return 0, err
	}
	b := d.encodeSnapshot(h, state)
	d.snaps[h.Index] = b
	delete(d.spoiled, h.Index)
	d.m.w.line(d.m.id, "snapshot file", h.Index, h.Term, uint64(len(b)), "")
	return int64(len(b)), nil
}

func (d *Disk) file(index uint64) ([]byte, error) {
	if b := d.snaps[index]; b != nil {
		return b, nil
	}
	return nil, fmt.Errorf("snapshot %d: %w", index, os.ErrNotExist)
}

// ReadSnapshot reads and verifies a snapshot file.
func (d *Disk) ReadSnapshot(index uint64) (storage.SnapshotHeader, *kv.State, error) {
	var h storage.SnapshotHeader
	b, err := d.file(index)
	if err != nil {
		return h, nil, err
	}
	head, err := kv.ReadSnapshotHeader(bytes.NewReader(b))
	if err != nil {
		return h, nil, err
	}
	if h, err = storage.DecodeHeader(head); err != nil {
		return h, nil, err
	}
	_, state, err := h.Reader(d.m.w.format())(bytes.NewReader(b))
	if err != nil {
		return h, nil, err
	}
	if storage.UsesFormat12(d.m.w.format(), h.Members) && state.History().Released() > 0 {
		d.m.w.cover.Hit("level/format 12 with an archive")
	}
	if h.Index != index || state.Applied() != index {
		return h, nil, fmt.Errorf("snapshot %d has the data of entry %d and the header of entry %d",
			index, state.Applied(), h.Index)
	}
	return h, state, nil
}

// OpenSnapshot opens a snapshot file, to send it.
func (d *Disk) OpenSnapshot(index uint64) (storage.SnapshotFile, error) {
	b, err := d.file(index)
	if err != nil {
		return storage.SnapshotFile{}, err
	}
	return storage.SnapshotFile{ReadCloser: io.NopCloser(bytes.NewReader(b)), Size: int64(len(b))}, nil
}

// SnapshotHeader reads only the header of a snapshot file.
func (d *Disk) SnapshotHeader(index uint64) (storage.SnapshotHeader, error) {
	b, err := d.file(index)
	if err != nil {
		return storage.SnapshotHeader{}, err
	}
	head, err := kv.ReadSnapshotHeader(bytes.NewReader(b))
	if err != nil {
		return storage.SnapshotHeader{}, err
	}
	return storage.DecodeHeader(head)
}

// VerifySnapshot verifies a snapshot file, and returns its header.
func (d *Disk) VerifySnapshot(index uint64) (storage.SnapshotHeader, error) {
	b, err := d.file(index)
	if err != nil {
		return storage.SnapshotHeader{}, err
	}
	head, err := kv.VerifySnapshot(bytes.NewReader(b))
	if err != nil {
		return storage.SnapshotHeader{}, err
	}
	h, err := storage.DecodeHeader(head)
	if err == nil && h.Index != index {
		err = fmt.Errorf("snapshot %d holds entry %d", index, h.Index)
	}
	return h, err
}

// FreeBytes returns 0 while the disk is full.
func (d *Disk) FreeBytes() (int64, error) {
	if d.full {
		return 0, nil
	}
	return 1 << 40, nil
}

// StartLog returns the starts and the number of synced writes.
func (d *Disk) StartLog() handshake.StartLog { return d.history }

// Retire records that the member has lost data. It always returns an error.
func (d *Disk) Retire(reason error) error {
	d.use("retire")
	w := d.m.w
	cause, justified := "rollback", w.hasLostWrites(d)
	if errors.Is(reason, join.ErrReplaced) { // the image may be complete, if an older one has caused the replacement
		cause, justified = "old ID", d.m.restored
	}
	if !justified {
		w.breachf("member %d retires although it has lost nothing: %v", d.m.id, reason)
	}
	w.crashPoint(d.m.process, "before it retires", 20)
	if err := d.maybeFail(); err != nil {
		return err
	}
	w.retire(d.m, cause, reason)
	w.crashPoint(d.m.process, "after it retires", 20)
	return fmt.Errorf("%w: %v", storage.ErrRetired, reason)
}

// NextIncarnation records a start. The clock may be wrong.
func (d *Disk) NextIncarnation(seen uint64) (uint64, error) {
	w := d.m.w
	now := epoch.Add(w.q.Now())
	if w.faults.Chance(w.prof.wrongClock) {
		now = time.UnixMilli(w.faults.Int64N(5_000_000_000_000)) // 1970 to 2128
	}
	d.history = d.history.Restart(seen, now, w.faults.Uint64())
	w.recordWrite(d)
	return d.history.Position().Incarnation, nil
}

// copy returns a disk with the synced data of this one.
func (d *Disk) copy() *Disk {
	c := &Disk{
		m:          d.m,
		meta:       d.meta,
		snaps:      maps.Clone(d.snaps),
		history:    d.history,
		retired:    d.retired,
		instanceID: d.instanceID,
		lineage:    slices.Clip(d.lineage),
		recorded:   slices.Clone(d.recorded),
		spoiled:    maps.Clone(d.spoiled),
		logDamaged: d.logDamaged,
	}
	c.log.Replace(slices.Clone(d.log.Records()[:len(d.log.Records())-d.log.Unsynced()]))
	return c
}

// Files is only used for status reports.
func (d *Disk) Files() (space.Files, error) {
	free, err := d.FreeBytes()
	return space.Files{Free: free}, err
}

// spoil flips a bit in each of the given snapshots.
func (d *Disk) spoil(r *engine.Rand, which []uint64) {
	for _, i := range which {
		if d.spoiled[i] {
			continue // a second flip could repair it
		}
		if d.snaps[i] == nil {
			d.m.w.failf("member %d: snapshot %d is recorded in the log, but does not exist", d.m.id, i)
		}
		b := slices.Clone(d.snaps[i])
		b[r.IntN(len(b))] ^= 1 << r.IntN(8)
		d.snaps[i] = b
		d.spoiled[i] = true
	}
}

// crash ends the use of the disk by a process. With power, unsynced records may be lost; it returns how many were.
func (d *Disk) crash(r *engine.Rand, power bool) (lost int) {
	d.failed = false
	d.fileFailed = false
	d.failNext = false
	d.stall = false
	if power {
		lost = d.log.Crash(r)
	}
	return lost
}
