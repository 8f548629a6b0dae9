package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Each start of a member has a number, its incarnation. The file "incarnation" contains the latest
// one, and the file "starts" the latest 1,000. If another member remembers a start that is not
// among them, this data directory was restored from an older copy (package recovery).

// Starts are the incarnations that are recorded in a data directory, in ascending order. All numbers
// up to the first one count as known, because older starts are no longer recorded.
type Starts []uint64

const maxStarts = 1000

// Know reports whether the start with this incarnation is known.
func (s Starts) Know(incarnation uint64) bool {
	return len(s) > 0 && incarnation <= s[0] || slices.Contains(s, incarnation)
}

// Last returns the latest incarnation, or 0 for a new member.
func (s Starts) Last() uint64 {
	if len(s) == 0 {
		return 0
	}
	return s[len(s)-1]
}

// maxClock is the end of the plausible times: members reject incarnations that are a century ahead
// of their own clocks.
var maxClock = time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)

// Next returns the incarnation of the next start. An incarnation must never be used twice: members
// would mistake new batches of commands for old ones, and return the results of those.
//
// It is therefore higher than all in s and higher than seen, the latest one in the data. Because the
// data directory may have been restored from an older copy, it is also at least the current Unix
// time in milliseconds. A wrong clock may show the same time at two starts, so a random number below
// 2^16 is added.
func (s Starts) Next(seen uint64, now time.Time, random uint64) uint64 {
	next := max(s.Last(), seen) + 1
	if now.Before(maxClock) {
		next = max(next, uint64(max(now.UnixMilli(), 0)))
	}
	return next + random%(1<<16) // at most about a minute ahead of the clock
}

// Add returns a copy of s with one more start, and drops the oldest one if there are too many.
func (s Starts) Add(incarnation uint64) Starts {
	s = append(slices.Clone(s), incarnation)
	return s[max(0, len(s)-maxStarts):]
}

// NextIncarnation returns the incarnation of this start, and stores it on disk first. It is higher
// than seen, the latest one in the data.
func (d *Store) NextIncarnation(seen uint64) (uint64, error) {
	starts, err := d.readStarts()
	if err != nil {
		return 0, err
	}
	next := starts.Next(seen, time.Now(), rand.Uint64())
	text := strings.Trim(fmt.Sprint([]uint64(starts.Add(next))), "[]")
	// If the process crashes between the two writes, "starts" contains a number that was never used.
	// In the other order, a number that was used could be missing.
	if err := errors.Join(
		writeFileSync(d.startsPath(), addChecksum(text)),
		writeFileSync(d.incarnationPath(), addChecksum(strconv.FormatUint(next, 10))),
	); err != nil {
		return 0, fmt.Errorf("%w: %w", ErrDisk, err)
	}
	return next, nil
}

func (d *Store) startsPath() string { return filepath.Join(d.Dir, "starts") }

// readStarts returns the earlier starts of this member. If the file "starts" does not contain the
// latest one, because it is damaged or an operator has rewritten "incarnation", all starts up to that
// one count as known.
func (d *Store) readStarts() (Starts, error) {
	last, err := d.lastIncarnation()
	if err != nil || last == 0 {
		return nil, err
	}
	b, err := os.ReadFile(d.startsPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: read %s: %w", ErrDisk, d.startsPath(), err)
	}
	var starts Starts
	line, err := verifyChecksum(b)
	for _, text := range strings.Fields(line) {
		n, _ := strconv.ParseUint(text, 10, 64) // cannot fail: the checksum is correct, or the result is not used
		starts = append(starts, n)
	}
	if err != nil || !slices.Contains(starts, last) {
		return Starts{last}, nil
	}
	return starts, nil
}
