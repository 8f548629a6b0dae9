package backup

import (
	"bufio"
	"context"
	"errors"
	"os"

	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/etcdsnap"
)

// fromEtcd opens the etcd snapshot in f, which it closes, by converting it to a backup in a temporary file. The
// backup has the users and roles. A snapshot does not record how much time a lease had left, so each has its full TTL.
func (o Opener) fromEtcd(ctx context.Context, name string, f *os.File) (*Source, error) {
	snapshot, err := etcdsnap.ReadBackup(name, f)
	if err != nil {
		return nil, err
	}
	view, err := snapshot.State.View(snapshot.State.Revision())
	if err != nil {
		return nil, err
	}

	converted, err := Stage(os.TempDir())
	if err != nil {
		return nil, err
	}
	buffer := bufio.NewWriterSize(converted, 1<<20)
	if err := errors.Join(backupfile.WriteExport(ctx, buffer, view, snapshot.AuthRequired), buffer.Flush()); err != nil {
		return nil, errors.Join(err, converted.Close())
	}

	s, err := o.verified(ctx, name, converted)
	if err != nil {
		return nil, err
	}
	s.FromEtcd = true
	s.NoChecksum = !snapshot.HasChecksum
	return s, nil
}
