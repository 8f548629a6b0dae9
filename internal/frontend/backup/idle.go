package backup

// This file keeps the cost of an idle member independent of the number of backups. A check takes time for each backup,
// so with very many, the member skips checks while it sees no sign of a change. Each check that runs lists the backups
// again, so no decision depends on an old listing.

import (
	"context"
	"os"
	"reflect"
	"time"

	"pontoon/internal/base/secret"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/replica"
)

// filesPerInterval is about how many backups an idle member lists in an interval, at most. It cannot stop altogether,
// because some changes leave no sign, such as damage to a file, and all changes in a bucket.
const filesPerInterval = 1_000

// idlePause returns how long an idle member waits after it has listed this many backups.
func idlePause(files int) time.Duration {
	return interval * time.Duration(max(files/filesPerInterval, 1))
}

// signs are cheap to read, and change with the usual reasons for a check.
type signs struct {
	dir       time.Time // see modTime
	data      replica.Summary
	leader    uint64          // see isWriter
	secrets   []secret.Secret // see verify
	lacksRoom bool            // see mayWriteExtras
}

func (s *Schedule) readSigns() signs {
	return signs{
		dir:       modTime(s.Dir),
		data:      s.Store.Summary(),
		leader:    s.Store.Leader(),
		secrets:   s.Secrets(),
		lacksRoom: s.lacksRoomForExtras(),
	}
}

// sleepWhileIdle waits for d, but returns early if the signs have changed. It reads them once per interval.
func (s *Schedule) sleepWhileIdle(ctx context.Context, before signs, d time.Duration) {
	end := time.Now().Add(d)
	for wait.Sleep(ctx, min(time.Until(end), interval)) == nil {
		if !time.Now().Before(end) || !reflect.DeepEqual(s.readSigns(), before) {
			return
		}
	}
}

// modTime returns when a directory has last gained or lost a file, or the zero time if that is unknown.
func modTime(dir string) time.Time {
	if InBucket(dir) {
		return time.Time{}
	}
	info, err := os.Stat(dir)
	if err != nil { // the listing reports the error
		return time.Time{}
	}
	return info.ModTime()
}
