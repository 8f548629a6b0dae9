package storage

import (
	"os"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/wal"
)

// SkipSyncs turns off the syncs in this package, so a power failure can cause data loss. It is for short tests, which
// would otherwise sync tens of thousands of times, at up to 20 ms each on a Mac. Set it only while no Store is open.
// TestLint enforces that only test files set it.
var SkipSyncs bool

// syncFile makes the contents and all metadata of f durable.
func syncFile(f *os.File) error {
	if SkipSyncs {
		return nil
	}
	return f.Sync()
}

// syncData is like syncFile, but omits metadata that is not needed to read the contents.
func syncData(f *os.File) error {
	if SkipSyncs {
		return nil
	}
	return fileutil.Fdatasync(f)
}

// configureSyncs applies SkipSyncs to a wal.
func configureSyncs(w *wal.WAL) {
	if SkipSyncs {
		w.SetUnsafeNoFsync()
	}
}
