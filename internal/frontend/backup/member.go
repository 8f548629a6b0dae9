package backup

// This file connects a Schedule to the member whose data it backs up.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/secret"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/replication/storage"
)

// Store is the member that a Schedule backs up. Its methods must be safe for concurrent use.
type Store interface {
	frontend.Store
	// CatchUp waits until the member has applied every write that was acknowledged before the call. Unlike a
	// linearizable read, it works on a member that is out of space, whose backups may go to another disk.
	CatchUp(ctx context.Context) error
	// Summary returns the size of the data.
	Summary() replica.Summary
	// Leader returns the leader's ID, or zero.
	Leader() uint64
	// Table returns the member table.
	Table() *membership.Table
}

// NewSchedule returns the schedule that a member's settings describe, or nil if backups are turned off.
func NewSchedule(
	cfg *config.Config, clusterID uint64, store Store, disk Disk, secrets func() []secret.Secret, log *zap.Logger,
) (_ *Schedule, err error) {
	dir := cfg.BackupDir
	if dir == "" {
		return nil, nil
	}
	if !InBucket(dir) {
		dir, err = filepath.Abs(dir) // operators see it, and do not know the working directory
		if err != nil {
			return nil, fmt.Errorf("%s: %w", cfg.Flag("backup-dir"), err)
		}
	}
	return &Schedule{
		Dir:        dir,
		DefaultDir: cfg.DefaultBackupDir(),
		Staging:    cfg.DataDir,
		Every:      cfg.BackupEvery,
		Timeout:    cfg.MaxTimeout,
		Keep:       cfg.BackupKeep,
		Recipients: cfg.BackupRecipients,
		Secrets:    secrets,
		Cluster:    clusterID,
		Member:     cfg.ID,
		Store:      store,
		Write:      func(ctx context.Context, w io.Writer) error { return Export(ctx, w, store, cfg, log) },
		Disk:       disk,
		Names:      cfg.Names,
		Log:        log,
	}, nil
}

// Export writes all keys to w, including every write that was acknowledged before the call. It fails with
// errs.BackupAborted if writes need the memory of the old values that it holds.
func Export(ctx context.Context, w io.Writer, store Store, cfg *config.Config, log *zap.Logger) error {
	// The timeout limits only the wait for current data, so that the log shows why there is no backup.
	waitCtx, cancel := context.WithTimeout(ctx, cfg.MaxTimeout)
	defer cancel()
	if err := store.CatchUp(waitCtx); err != nil {
		return err
	}
	stale := frontend.ReadOptions{Consistency: frontend.Stale}
	return store.Read(waitCtx, stale, replica.LongRead, func(v *kv.View) error {
		limits := frontend.Limits{MaxHeap: cfg.Memory.MaxHeap(), AbortLog: log}
		ctx, pin := frontend.PinBackup(ctx, store, &limits, func() {}) // a write to a file cannot be interrupted
		defer pin.Release()
		return backupfile.WriteExport(ctx, w, v.WithoutHistory(), cfg.AlwaysAuthenticates())
	})
}

// catchUp waits until this member has every write that was acknowledged before the call. Unlike a read, it keeps trying
// without a leader, so that a backup does not fail merely because the other members start a little later.
func (s *Schedule) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	for {
		err := s.Store.CatchUp(ctx)
		if err == nil || wait.Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// replaces reports whether this member has taken the place of the member with this ID.
func (s *Schedule) replaces(id uint64) bool {
	current, ok := s.Store.Table().Current(id)
	return ok && current.ID == s.Member
}

// AddLocation adds the location of the backups to an error about lost data or a failed disk. The operator may not know
// that backups exist, and might delete them along with the data directory. dir is empty if backups are turned off.
func AddLocation(err error, dir string) error {
	lostData := errors.Is(err, storage.ErrDamaged) || errors.Is(err, storage.ErrRetired)
	if dir != "" && (lostData || errors.Is(err, storage.ErrDisk)) {
		return fmt.Errorf("%w; this member keeps its backups in %s", err, dir)
	}
	return err
}
