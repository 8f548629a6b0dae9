package space

import (
	"math/rand/v2"
	"testing"
)

const mib = 1 << 20

// busyDisk returns a member with 100 MiB of data, as much history, and four backups on a disk of 20 GiB.
func busyDisk(free int64) Disk {
	return Disk{
		Files:    Files{Size: 20 << 30, Free: free, Log: emptyLog + 2*Segment, Snapshot: 200 * mib},
		Backups:  Backups{Older: 300 * mib, Latest: 100 * mib, Next: 100 * mib},
		Reserve:  256 * mib,
		Data:     100 * mib,
		PeakData: 100 * mib,
		History:  100 * mib,
	}
}

// member is a model of a single member that follows its plan.
type member struct {
	Disk
	logged   int64 // bytes in the current segment
	snapshot int64 // final size of the snapshot that is being written
	oldLog   int64 // what that snapshot makes unnecessary
}

// grow changes the size of one of the member's files.
func (m *member) grow(file *int64, by int64) {
	*file += by
	m.Free -= by
}

// update overwrites n bytes of the data.
func (m *member) update(n int64) {
	m.History += n
	for m.logged += n; m.logged >= Segment; m.logged -= Segment {
		m.grow(&m.Log, Segment)
	}
}

// follow carries out the plan, and writes up to n bytes of a snapshot.
func (m *member) follow(n int64) Plan {
	p := m.Plan()
	m.History = min(m.History, max(Voters{{StateLimits: p.Limits}}.MaxStateOnDisks(m.Reserve, m.Data, Unlimited)-m.Data, MinHistory))
	if p.DeleteBackups > m.Backups.Older {
		m.grow(&m.Backups.Latest, -m.Backups.Latest)
	}
	m.grow(&m.Backups.Older, -min(p.DeleteBackups, m.Backups.Older))

	if p.WriteSnapshot {
		m.snapshot = m.state()
		m.oldLog = m.Log - emptyLog
	}
	if m.snapshot > 0 && m.NextSnapshot == m.snapshot {
		m.grow(&m.Snapshot, m.snapshot-m.Snapshot)
		m.grow(&m.NextSnapshot, -m.snapshot)
		m.grow(&m.Log, -m.oldLog)
		m.snapshot = 0
	}
	m.grow(&m.NextSnapshot, min(n, m.snapshot-m.NextSnapshot))
	return p
}

// backUp writes up to n bytes of a backup.
func (m *member) backUp(n int64) {
	b := &m.Backups
	m.grow(&b.Unfinished, min(n, b.Next-b.Unfinished))
	if b.Unfinished == b.Next {
		b.Older += b.Latest
		b.Latest = b.Next
		b.Unfinished = 0
	}
}

// On any disk that has room for the data, endless updates and backups never use the reserve.
func TestUpdatesNeverFillTheDisk(t *testing.T) {
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		data := random.Int64N(mib << random.IntN(13))
		m := member{Disk: Disk{Reserve: 256 * mib, Data: data, PeakData: data, Backups: Backups{Next: BackupSize(0, data)}}}
		least := m.Reserve.DiskFor(data + MinHistory)
		m.Size = least + random.Int64N(mib<<random.IntN(15))
		m.Free = m.Size
		m.grow(&m.Log, emptyLog)
		m.grow(&m.Snapshot, data)

		for step := range 5000 {
			m.update(4 * mib)
			if m.follow(20 * mib).NextBackupFits {
				m.backUp(10 * mib)
			} else if m.Size >= least+2*m.Backups.Next {
				t.Fatalf("seed %d, step %d: no room for a backup: %+v", seed, step, m)
			}
			if m.Free < int64(m.Reserve) {
				t.Fatalf("seed %d, step %d: writes are rejected: %+v", seed, step, m)
			}
		}
	}
}

// While another program slowly fills the disk, the member frees space in the documented order, and rejects writes only
// when nothing is left to delete.
func TestOrderOfGivingUp(t *testing.T) {
	m := member{Disk: busyDisk(2 << 30)}
	start := m.Disk
	for m.Free >= int64(m.Reserve) {
		m.Free -= mib
		m.follow(100 * mib)
		switch {
		case m.Backups.Older < start.Backups.Older && m.Log > emptyLog:
			t.Fatalf("older backups were deleted before the old log: %+v", m)
		case m.History < start.History*9/10 && m.Backups.Older > negligible && m.Plan().NextBackupFits:
			t.Fatalf("the history was shortened before older backups were deleted: %+v", m)
		case m.Backups.Latest == 0 && m.History > MinHistory:
			t.Fatalf("the latest backup was deleted before the history: %+v", m)
		}
	}
	if m.Backups.Latest > 0 || m.History != MinHistory || m.Snapshot > m.Data*3/2 {
		t.Errorf("writes are rejected too early: %+v", m)
	}
}

// If the disk is too full even without history and backups, both stay. Deleting the data then frees space.
func TestNothingIsGivenUpInVain(t *testing.T) {
	m := member{Disk: busyDisk(20 * mib)}
	m.Backups = Backups{Older: 20 * mib, Latest: 20 * mib}
	before := m.Disk
	m.follow(100 * mib)
	if m.Disk != before {
		t.Errorf("before: %+v\nafter: %+v", before, m.Disk)
	}

	m.History += m.Data
	m.Data = 0
	for range 5 {
		m.follow(100 * mib)
	}
	if m.Free < m.Reserve.Resume() || m.Backups.Latest == 0 {
		t.Errorf("after deleting the data: %+v", m)
	}
}

func TestDeleteIsNotDroppedForBackup(t *testing.T) {
	d := Disk{Reserve: 256 * mib, Data: 500 * mib, PeakData: 1000 * mib, History: 500 * mib, Backups: Backups{Next: 600 * mib}}
	d.Size = d.Reserve.DiskFor(1100 * mib)
	d.Free = d.Size
	if p := d.Plan(); p.Limits.Disk < d.state() {
		t.Errorf("the plan is %+v", p)
	}
}

func TestOneLowMeasurementCostsNothing(t *testing.T) {
	usual := busyDisk(1 << 30)
	low := busyDisk(300 * mib)
	low.UsualCapacity = usual.Capacity()
	if got, want := low.Plan(), usual.Plan(); got != want {
		t.Errorf("the plan is %+v, want %+v", got, want)
	}
}

func TestDefaultBackupsLeaveAFifthFree(t *testing.T) {
	const fifth, percent = 4 << 30, 20 << 30 / 100
	for name, tt := range map[string]struct {
		free      int64
		isDefault bool
		want      int64
	}{
		"enough for the next backup": {fifth + 100*mib, true, 0},
		"a little less":              {fifth + 90*mib, true, 10 * mib},
		"much less":                  {fifth / 2, true, 300*mib - percent},
		"a configured directory":     {fifth / 2, false, 0},
	} {
		d := busyDisk(tt.free)
		d.Backups.Default = tt.isDefault
		if p := d.Plan(); p.DeleteBackups != tt.want || !p.NextBackupFits {
			t.Errorf("%s: the plan is %+v, want to delete %d bytes", name, p, tt.want)
		}
	}
}

func TestLatestBackupGoesOnlyForWrites(t *testing.T) {
	for name, tt := range map[string]struct {
		free, latest int64
		low, deleted bool
	}{
		"just above the reserve":  {257 * mib, 100 * mib, false, false},
		"just below the reserve":  {255 * mib, 100 * mib, false, true},
		"writes have not resumed": {257 * mib, 100 * mib, true, true},
		"a small backup":          {255 * mib, 2 * mib, false, false},
	} {
		d := busyDisk(tt.free)
		d.Backups = Backups{Latest: tt.latest}
		d.Low = tt.low
		if p := d.Plan(); (p.DeleteBackups > 0) != tt.deleted {
			t.Errorf("%s: the plan is %+v", name, p)
		}
	}
}
