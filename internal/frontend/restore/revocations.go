package restore

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend/importer"
)

// A restore keeps the certificates revoked that were revoked in the backup's cluster. It does so even if it restores no
// tokens, because the operator is then likely to create new ones with the same names. A backup has its tokens before
// its keys, so a restore that cannot record a revocation fails before it has written a key.

const (
	// MaxChunkRevocations is the maximum number of revocations in one command.
	MaxChunkRevocations = 1_000
	revocationBytes     = 100 // memory for a revocation, in addition to its name

	// The members of a new cluster announce their feature levels within levelWait, unless one of them is down.
	levelWait         = 3 * time.Second
	levelPollInterval = 100 * time.Millisecond
)

// revocation says that the certificates for a name are invalid if they were issued up to the later of two times. Both
// are in Unix milliseconds, or 0.
type revocation struct {
	name    string
	revoked int64 // as the backup records it
	expired int64 // when the backup's token has expired, unless its TTL was restarted after the backup
}

// revocations has those that have been read from the backup, but not recorded in the cluster yet.
type revocations struct {
	target  *importer.Target
	pending []revocation
}

// add keeps the revocation that the token of a line implies, if any.
func (rs *revocations) add(t *kv.SavedToken, l *backupfile.Line) error {
	r := revocation{name: t.Name, revoked: t.Revoked}
	if l.Expired {
		r.expired = t.Expires
	}
	if max(r.revoked, r.expired) <= 0 || kv.CheckTokenName(t.Name) != nil {
		return nil
	}
	rs.pending = append(rs.pending, r)
	return rs.target.Reserve(revocationBytes + len(t.Name))
}

// errRevocation is the cause of the errors from cannotRevoke.
var errRevocation = &errs.Error{Err: errs.Precondition}

func cannotRevoke(r revocation, why, hint string) error {
	detail := fmt.Sprintf("cannot restore the backup: it revokes certificates of the token %q, but %s", r.name, why)
	return &errs.Error{Err: errRevocation, Detail: detail, Hint: hint}
}

// record records the revocations that have been read since its last call.
func (rs *revocations) record() error {
	if err := rs.dropRecorded(); err != nil {
		return err
	}
	for chunk := range slices.Chunk(rs.pending, MaxChunkRevocations) {
		switch err := rs.propose(chunk); {
		case errors.Is(err, errs.Unsupported), errors.Is(err, errs.NewCluster):
			return cannotRevoke(chunk[0], "the cluster has not reached feature level 3",
				"repeat the restore when all members are running and upgraded")
		case errors.Is(err, errs.Forbidden):
			return cannotRevoke(chunk[0], "the token "+rs.target.Request.Token.Name+" may not restore tokens",
				"restore the backup with all rights, or select keys with pontoon restore --prefix")
		case err != nil:
			return err
		}
	}

	// The command skips names that are in use. Checking afterward also finds a token that was created meanwhile.
	for _, r := range rs.pending {
		if existing, inUse := rs.target.Request.Access.Tokens.Token(r.name); inUse && existing.Revoked < r.revoked {
			return cannotRevoke(r, "they would be valid for this cluster's token with that name",
				"delete that token and create it again, which revokes all its certificates; then repeat the restore")
		}
	}
	rs.pending = nil
	return nil
}

// dropRecorded forgets the revocations that the cluster already has, as is usual for its own backups.
func (rs *revocations) dropRecorded() error {
	if len(rs.pending) == 0 {
		return nil
	}
	return rs.target.Read(replica.LongRead, func(v *kv.View) error {
		rs.pending = slices.DeleteFunc(rs.pending, func(r revocation) bool {
			if _, inUse := v.State().Token(r.name); inUse {
				r.expired = 0 // its TTL has been restarted, or it is another token
			}
			return v.State().RevokedUntil(r.name) >= max(r.revoked, r.expired)
		})
		return nil
	})
}

// propose records revocations with one command.
func (rs *revocations) propose(chunk []revocation) error {
	command := kv.Command{Op: kv.OpRestoreRevocations}
	for _, r := range chunk {
		command.Saved = append(command.Saved, kv.SavedRevocation(r.name, max(r.revoked, r.expired)))
	}
	for began := time.Now(); ; time.Sleep(levelPollInterval) {
		_, err := rs.target.Propose(command)
		if !errors.Is(err, errs.NewCluster) || time.Since(began) >= levelWait {
			return err
		}
	}
}
