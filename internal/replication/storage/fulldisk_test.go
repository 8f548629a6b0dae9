package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"

	"pontoon/internal/base/errs"
)

func TestAdviceForFullDisk(t *testing.T) {
	for _, cause := range []error{
		advisor{}.damaged("the log cannot be opened: %w", syscall.ENOSPC),
		advisor{}.dataDirError("/data", syscall.EDQUOT),
		new(Store).writeFailed(syscall.ENOSPC),
	} {
		text := AddNoRoomHint(cause).Error()
		if strings.Count(text, "free some space") != 1 || strings.Contains(text, "--replace") {
			t.Errorf("the error is %q, want only the advice to free some space", text)
		}
	}
	for _, other := range []error{nil, fmt.Errorf("write: %w", syscall.EIO)} {
		if got := AddNoRoomHint(other); got != other {
			t.Errorf("the error is %v, want %v", got, other)
		}
	}
}

func TestStartUsesSpareFile(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	must(t, second(d.NextIncarnation(0)))
	d.mustClose(t)
	spare := filepath.Join(d.Dir, spareFile)
	info, err := os.Stat(spare)
	must(t, err)
	if info.Size() != spareBytes {
		t.Errorf("the spare file has %d bytes, want %d", info.Size(), spareBytes)
	}

	openTestDir(t, d.Dir)
	if present(spare) {
		t.Error("the spare file exists after Open, want its space to be free")
	}
}

// withHugeSegments makes the disk too small for a log segment, until restore is called or the test ends. No wal may be
// opened meanwhile, because it would try to allocate such a segment.
func withHugeSegments(t *testing.T) (restore func()) {
	usual := wal.SegmentSizeBytes
	wal.SegmentSizeBytes = 1 << 60
	restore = func() { wal.SegmentSizeBytes = usual }
	t.Cleanup(restore)
	return restore
}

// On a full disk, the wal is prevented from allocating its next segment. The wal blocks until the hold is released, so
// every code path must release it.
func TestSegmentHold(t *testing.T) {
	d := &Store{Dir: t.TempDir(), log: quietLog}
	must(t, makeDir(d.LogDir()))
	running, _ := newTestDir(t, t.TempDir())
	wantHeld := func(when string, want bool) {
		lock, err := fileutil.TryLockFile(filepath.Join(d.LogDir(), "0.tmp"), os.O_RDWR, 0)
		if held := errors.Is(err, fileutil.ErrLocked); held != want {
			t.Errorf("%s, the next segment is held: %t, want %t", when, held, want)
		}
		if err == nil {
			lock.Close()
		}
	}
	write := func(hold segmentHold, takes time.Duration, when string, want bool) {
		synctest.Test(t, func(t *testing.T) {
			must(t, hold.around(func() error {
				time.Sleep(takes)
				wantHeld(when, want)
				return nil
			}))
		})
	}
	newHold := func() segmentHold {
		hold, err := d.holdNextSegment()
		must(t, err)
		return hold
	}

	freeSpace := withHugeSegments(t)
	hold := newHold()
	write(hold, time.Second, "during a normal write", true)
	write(hold, time.Minute, "during a write that waits for the segment", false)

	if err := d.openLog(&walpb.Snapshot{}, nil); err == nil {
		t.Fatal("opening a log without segments succeeded, want an error")
	}
	wantHeld("after the log could not be opened", false)

	running.wal.hold = newHold()
	running.mustClose(t)
	wantHeld("after Close", false)

	hold = newHold()
	freeSpace()
	write(hold, time.Second, "when there is space again", false)
}

// A nonessential file leaves room for a log segment in addition to the reserve, unless the reserve is turned off.
func TestKeepReserve(t *testing.T) {
	withHugeSegments(t)
	d := &Store{Dir: t.TempDir()}
	f, err := os.Create(filepath.Join(d.Dir, "backup"))
	must(t, err)
	defer f.Close()
	for reserve, want := range map[int64]error{0: nil, 1: errs.DiskLow} {
		d.Reserve = reserve
		if _, err := d.KeepReserve(f).Write([]byte("x")); !errors.Is(err, want) {
			t.Errorf("with a reserve of %d bytes, Write returned %v, want %v", reserve, err, want)
		}
	}
}
