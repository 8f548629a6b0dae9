package backup

import (
	"context"
	"os"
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
	listed  time.Time // zero after an error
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

// measure brings s.measured up to date. It notices changes that are not part of the basis within an interval.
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
	}
	if m.listed.Sub(m.changed) >= timeResolution && now.Sub(m.listed) < interval {
		return
	}

	files, err := s.onDataDisk(ctx)
	s.report(measureTask, err) // files that cannot be listed count as those of other programs
	*m = measurement{
		files:   slices.Concat(filter(files, file.isExtra), filter(files, file.isRegular)),
		basis:   m.basis,
		changed: m.changed,
	}
	if err == nil {
		m.listed = now
	}
	if len(m.files) > 0 {
		i := s.indexOfLatest(m.files)
		m.older = totalBytes(m.files[:i])
		m.latest = m.files[i].Bytes
	}
}

// modTime returns when a directory has last gained or lost a file, or the zero time if that is unknown.
func modTime(dir string) time.Time {
	info, err := os.Stat(dir)
	if err != nil { // the listing reports the error
		return time.Time{}
	}
	return info.ModTime()
}
