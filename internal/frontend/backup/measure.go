package backup

import (
	"context"
	"slices"
	"time"
)

// measurement is a listing of the backups on the data's disk. Usage is called several times a second, so it lists them
// only after a change. Otherwise, an idle member would need more CPU time with each backup.
type measurement struct {
	files         []file // in the order in which they may be deleted
	older, latest int64  // see space.Backups

	basis   basis
	changed time.Time // when basis was first seen
	until   time.Time // when to list again even if basis is the same; zero means at once
}

// basis is what a measurement depends on, except for two things that rarely change: the sizes of finished backups, and
// which former members this one replaces (see deletable).
type basis struct {
	dir, defaultDir time.Time // the modification times; zero for a directory that is missing or not on the data's disk
	latest          string    // see indexOfLatest
}

// timeResolution covers the coarsest modification times of file systems. A second change within that time may leave the
// directory's time as it is.
const timeResolution = 3 * time.Second

// measure brings s.measured up to date. It notices changes that are not part of the basis after an idlePause.
func (s *Schedule) measure(ctx context.Context) {
	m := &s.measured
	current := basis{latest: s.status.Load().Latest.Name}
	if s.local.Load() {
		current.dir = modTime(s.Dir)
	}
	if s.ownsDefaultDir() {
		current.defaultDir = modTime(s.DefaultDir)
	}
	now := time.Now()
	if current != m.basis || m.changed.IsZero() {
		m.basis = current
		m.changed = now
		m.until = time.Time{}
	}
	if now.Before(m.until) {
		return
	}

	files, inLocation, err := s.onDataDisk(ctx)
	s.report(measureTask, err) // files that cannot be listed count as those of other programs
	*m = measurement{
		files:   slices.Concat(filter(files, file.isExtra), filter(files, file.isRegular)),
		basis:   m.basis,
		changed: m.changed,
	}
	if err == nil && now.Sub(m.changed) >= timeResolution {
		m.until = now.Add(idlePause(max(inLocation, len(files)))) // files may also be from DefaultDir
	}
	if len(m.files) > 0 {
		i := s.indexOfLatest(m.files)
		m.older = totalBytes(m.files[:i])
		m.latest = m.files[i].Bytes
	}
}

// onDataDisk returns the backups that this member may delete to free space for its data, oldest first. It also returns
// the number of all backups in Dir, if that is on the data's disk.
func (s *Schedule) onDataDisk(ctx context.Context) (files []file, inLocation int, err error) {
	var inDir []file
	if s.local.Load() {
		inDir, err = listIfExists(ctx, s.Dir)
		if err != nil {
			return nil, 0, err
		}
	}
	files, err = s.deletable(ctx, inDir)
	return files, len(inDir), err
}
