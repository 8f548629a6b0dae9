package etcdswap

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/server/v3/storage/schema"

	"pontoon/internal/base/host"
	"pontoon/internal/base/membership"
)

// This file determines what a member needs to know before it locks etcd out. The methods of Dir in this file neither
// change nor lock anything in the directory, so a dry run can call them while etcd is running.

// CheckWritable returns an error if this process lacks a permission that it needs during or after the swap.
func (d Dir) CheckWritable() error {
	return errors.Join(
		host.CheckWritable(filepath.Dir(d.path(database))),
		host.CheckWritable(d.path(logDir)),
		host.CheckWritable(d.path("pontoon")),
	)
}

// CheckLog returns an error if the directory has no log.
func (d Dir) CheckLog() error {
	segments, err := d.logFiles()
	if err != nil || len(segments) > 0 {
		return err
	}
	return fmt.Errorf("there is no log in %s; if etcd uses --wal-dir, then on one member at a time, stop etcd, "+
		"move the log's files there, and start etcd without that setting; to keep a separate disk, move the whole data "+
		"directory to that disk and mount the disk on the data directory, not on wal; "+
		"if the log is lost, %s", d.path(logDir), replaceHint)
}

// Sizes returns the sizes of etcd's database and log, in bytes.
func (d Dir) Sizes() (db, log int64, err error) {
	path, err := d.databasePath()
	if err != nil {
		return 0, 0, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return 0, 0, err
	}
	segments, err := d.logFiles()
	for _, name := range segments {
		if segment, err := os.Stat(filepath.Join(d.path(logDir), name)); err == nil { // etcd deletes old ones
			log += segment.Size()
		}
	}
	return info.Size(), log, err
}

// restoredTerm is the term that a restore writes. Each election raises it.
const restoredTerm = 1

// InService reports whether the directory belongs to an etcd member that can simply resume if Pontoon does not start.
// That is not the case after LockOut, or if etcdutl snapshot restore has just created the directory. InService must be
// called before Close.
func (s *Source) InService() bool {
	isLockedOut := filepath.Base(s.db.Path()) == filepath.Base(lockedDatabase)
	hadLeader := s.Ballot.Term > restoredTerm
	return hadLeader && !isLockedOut
}

// CheckV2 returns an error if an etcd member with --enable-v2 may have stored keys outside its database.
func (s *Source) CheckV2() error {
	if !s.version.LessThan(version.V3_6) { // etcd 3.6 and later do not start with such keys
		return nil
	}
	return errors.New("cannot honor --enable-v2: etcd 3.5 may have keys in its v2 store, which would be lost; " +
		"list them with ETCDCTL_API=2 etcdctl ls, copy those that you need to the v3 API, and remove the setting")
}

// InspectSnapshot runs the checks from Open, Convert and CheckV2 that need neither the keys nor the end of the log.
// path is an intact file from etcdctl snapshot save, which takes the place of the directory's database. The result is
// etcd's member list, in which Learner is set for those known not to vote. The error has one line for each problem.
func (d Dir) InspectSnapshot(path string, enableV2 bool) (members []membership.Member, err error) {
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockTimeout})
	if err != nil {
		return nil, err
	}
	defer db.Close() // it was only read

	err = db.View(func(tx *bbolt.Tx) (err error) {
		meta := tx.Bucket(schema.Meta.Name())
		if meta == nil || tx.Bucket(schema.Members.Name()) == nil {
			return errors.New("it has no member list; take the snapshot from etcd with etcdctl snapshot save")
		}
		members, err = listedMembers(tx)
		conf, metaErr := d.inspectMeta(meta, enableV2)
		markNonVoters(members, conf)
		return errors.Join(err, metaErr)
	})
	return members, errors.Join(err, checkAlarms(path))
}

// markNonVoters sets Learner for the members that are not voters in conf: learners, and removed members that etcd 3.5
// still lists. If conf has members that are not listed, it describes the cluster before a restore (see configuration).
// It is then ignored, because a restore creates only voters.
func markNonVoters(members []membership.Member, conf roles) {
	listed := 0
	for _, m := range members {
		if _, ok := conf[m.ID]; ok {
			listed++
		}
	}
	if len(conf) == 0 || listed < len(conf) {
		return
	}
	for i, m := range members {
		members[i].Learner = !conf[m.ID]
	}
}

// inspectMeta checks etcd's version, and returns the recorded voters and learners.
func (d Dir) inspectMeta(meta *bbolt.Bucket, enableV2 bool) (roles, error) {
	s := &Source{}
	if err := s.readVersion(meta); err != nil {
		return nil, err
	}
	conf, err := s.inspectVoters(d, meta)
	if enableV2 {
		err = errors.Join(err, s.CheckV2())
	}
	return conf, err
}

// inspectVoters is like configuration, but does not follow the log, whose entries may not fit in memory alongside etcd.
// After a restore, the database may describe the former cluster, so all restored members count as voters too.
func (s *Source) inspectVoters(d Dir, meta *bbolt.Bucket) (roles, error) {
	logErr := s.readSnapshotRecord(d)
	if err := s.completeSnapshotRecord(d, meta); err != nil {
		return nil, err
	}
	if meta.Get(schema.MetaConfStateName) == nil { // after an upgrade from 3.4, only the log may record the voters
		if logErr != nil {
			return nil, fmt.Errorf("could not read the log in %s: %w", d.path(logDir), logErr)
		}
		return s.configuration(meta, nil)
	}

	// logErr is not a reason to refuse here: etcd is changing its log, and the swap reads it again.
	conf, err := new(Source).configuration(meta, nil)
	if err == nil && s.snapshot.GetTerm() == restoredTerm {
		for _, id := range s.snapshot.GetConfState().GetVoters() {
			if memberRecord(meta.Tx(), id) != nil { // otherwise, it has been removed since
				conf[id] = true
			}
		}
	}
	return conf, err
}

func listedMembers(tx *bbolt.Tx) (members []membership.Member, err error) {
	err = tx.Bucket(schema.Members.Name()).ForEach(func(key, _ []byte) error {
		id, err := strconv.ParseUint(string(key), 16, 64)
		if err != nil {
			return err
		}
		member, err := readMember(tx, id)
		if err != nil {
			return invalidMember(id, err)
		}
		members = append(members, member)

		// The list can contain removed members whose URLs were reused, so each member is checked separately.
		alone := membership.Table{ClusterID: 1, Members: []membership.Member{member}}
		return alone.Check()
	})
	return members, err
}
