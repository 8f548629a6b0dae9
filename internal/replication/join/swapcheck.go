package join

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/flagname"
	"pontoon/internal/base/identity"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/storage"
)

// This file contains the checks that a member runs before it locks etcd out. The dry run calls the exported ones.

func leftUnchanged(err error) error {
	return storage.Refusef("etcd's data was left unchanged: %w", err)
}

// CheckLauncher returns an error if Gardener's sidecar etcd-backup-restore manages the data directory. The sidecar takes
// Pontoon's files for a corrupt database, and deletes them before the next start. It marks its volume with a file.
//
// A member that already has its own data always starts: that data would not exist if the sidecar were still running.
// The check must run before the data directory is opened, so that a refusal leaves no files behind.
func CheckLauncher(cfg *config.Config) error {
	dir := cfg.FlagDataDir()
	mark := filepath.Join(dir, "..", "safe_guard")
	if _, err := os.Lstat(mark); err != nil || cfg.EtcdDir == "" { // an inaccessible directory is reported when it is opened
		return nil
	}
	located, err := config.LocateData(dir)
	if hasOwnData := located != dir; hasOwnData || err != nil {
		return err
	}
	return fmt.Errorf("%s shows that Gardener's sidecar etcd-backup-restore manages this member, and the sidecar would "+
		"delete Pontoon's data at the next start; keep using etcd, or remove the sidecar and then that file", mark)
}

// etcdCanContinue reports whether etcd could be started again instead of this member. That is no longer possible once a
// peer has shown that Pontoon's cluster exists, even if the first attempt to join that cluster has failed.
func (w *swap) etcdCanContinue() bool { return w.source.InService() && w.joiner.OwnCluster == 0 }

// canBePostponed reports whether the operator can keep using etcd while fixing a problem. Otherwise, a refusal would
// prolong an outage, so the member refuses the swap only for problems that prevent it from starting at all.
func (w *swap) canBePostponed() bool { return w.etcdCanContinue() && !w.Cfg.ForceNewCluster }

// checkSettings returns an error if the settings are incompatible with etcd's version or its member list.
func (w *swap) checkSettings() (err error) {
	if w.Cfg.EnableV2 && w.etcdCanContinue() {
		err = w.source.CheckV2()
	}
	if w.canBePostponed() {
		err = errors.Join(err, CheckPeerSettings(w.Cfg, w.Call.Identity, w.Cfg.PeerURL(), w.source.Table.Members))
	}
	return err
}

// CheckPeerSettings returns an error if the member whose peer URL is url would be unable to communicate with the other
// members. members includes that member. id is its identity for peers, or nil.
func CheckPeerSettings(cfg *config.Config, id *identity.Identity, url string, members []membership.Member) error {
	usesTLS := func(m membership.Member) bool { return strings.HasPrefix(cmp.Or(m.PeerURLs...), "https:") }
	switch {
	case len(members) == 1:
		return nil
	case !cfg.ListensWithSchemeOf(url):
		return fmt.Errorf("no URL in --listen-peer-urls has the scheme of this member's peer URL %s; "+
			"fix --listen-peer-urls, or change the peer URL with etcdctl member update", url)
	case !slices.ContainsFunc(members, usesTLS):
		return nil
	case id == nil:
		return errors.New("another member has an https peer URL, which requires --peer-cert-file, --peer-key-file " +
			"and --peer-trusted-ca-file")
	}
	return id.CheckAsPeer(url)
}

// DiskNeeds returns the free space that a member needs for imported data. The space that etcd's files occupy does not
// count as free, because only the operator deletes them.
func DiskNeeds(cfg *config.Config, data *kv.State) space.Needs {
	return space.Reserve(cfg.DiskReserve).NeedsFor(data.Memory(), data.History().Bytes())
}

// CheckFreeSpace returns the number of bytes that are free in dir, and an error if that is less than needed.
func CheckFreeSpace(dir string, needed int64, names flagname.Style) (free int64, err error) {
	free, err = storage.FreeSpace(dir)
	if err == nil && free < needed {
		err = fmt.Errorf("the member needs %d MiB of free disk space, including %s, "+
			"but only %d MiB is free; free some space or inodes, or enlarge the volume",
			(needed+1<<20-1)>>20, names.Flag("disk-reserve"), free>>20)
	}
	return free, err
}

// checkDisk returns an error if the disk is too small for data.
func (w *swap) checkDisk(data *kv.State) error {
	needs := DiskNeeds(w.Cfg, data)
	required := needs.Later
	if !w.canBePostponed() {
		required = needs.Now
		w.warnAboutDisk(needs)
	}
	_, err := CheckFreeSpace(w.Disk.Dir, required, w.Cfg.Names)
	return err
}

// warnAboutDisk logs a warning if the disk lacks the space that the member will need later.
func (s *Starter) warnAboutDisk(needs space.Needs) {
	if _, err := CheckFreeSpace(s.Disk.Dir, needs.Later, s.Cfg.Names); err != nil {
		s.Log.Warn("disk space is short: writes may be rejected as the log grows", zap.Error(err))
	}
}
