package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"slices"
	"strings"

	"filippo.io/age"

	"pontoon/api"
	"pontoon/internal/frontend/httpapi"
)

// ErrEmpty means that a backup is complete, but has no keys.
var ErrEmpty = errors.New("the backup has no keys")

// errIdentity means that a backup cannot be decrypted. This does not show that it is damaged.
var errIdentity = errors.New("the backup is encrypted; use --identity with a file that has its private key")

// ageHeader is how a file that is encrypted with age begins.
const ageHeader = "age-encryption.org/"

// Source is an open backup that has been verified.
type Source struct {
	Name string
	End  api.Trailer

	file       *os.File
	identities []age.Identity
}

// Reader returns the decrypted backup from its start. It may be called repeatedly.
func (s *Source) Reader() (io.Reader, error) {
	in, head := io.NewSectionReader(s.file, 0, math.MaxInt64), make([]byte, len(ageHeader))
	if _, err := in.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if string(head) != ageHeader {
		return in, nil
	}
	if len(s.identities) == 0 {
		return nil, errIdentity
	}
	plain, err := age.Decrypt(in, s.identities...)
	if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
		return nil, errIdentity
	}
	return plain, err
}

// Close releases the backup.
func (s *Source) Close() error { return s.file.Close() }

// Opener opens and verifies backups.
type Opener struct {
	Identities []age.Identity
	Cluster    string      // whose backup to take from a directory; may be empty if only one cluster has written there
	Skipped    func(error) // called for each backup in a directory that is passed over as damaged or empty
}

// File opens the backup in a regular file, or in an object of a bucket.
func (o Opener) File(ctx context.Context, path string) (*Source, error) {
	if InBucket(path) {
		return o.Stream(ctx, path, func(w io.Writer) error { return download(ctx, path, w) })
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	return o.verified(ctx, path, f)
}

// Stream opens the backup that write produces, after copying it as it is to a private temporary file.
func (o Opener) Stream(ctx context.Context, name string, write func(io.Writer) error) (*Source, error) {
	f, err := Stage(os.TempDir())
	if err != nil {
		return nil, err
	}
	if err := write(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return o.verified(ctx, name, f)
}

func (o Opener) verified(ctx context.Context, name string, f *os.File) (*Source, error) {
	s := &Source{Name: name, file: f, identities: o.Identities}
	in, err := s.Reader()
	if err == nil {
		s.End, err = httpapi.VerifyBackup(reader{ctx, in})
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
	}
	return s, nil
}

// Newest opens the newest scheduled backup in dir that is complete and has keys. It does not fall back to an older one
// if a newer one merely cannot be read or decrypted.
func (o Opener) Newest(ctx context.Context, dir string) (*Source, error) {
	names, err := listFiles(ctx, dir)
	if err == nil && len(names) == 0 && InBucket(dir) && strings.Count(strings.TrimSuffix(dir, "/"), "/") > 2 {
		return o.File(ctx, dir) // it is not a prefix, so it may be an object
	} else if err == nil {
		names, err = o.candidates(dir, names)
	}
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Backward(names) {
		s, err := o.File(ctx, join(dir, name))
		if err == nil && s.End.Items == 0 {
			err = errors.Join(fmt.Errorf("%s: %w", s.Name, ErrEmpty), s.Close())
		}
		if err == nil {
			return s, nil
		}
		if _, unreadable := errors.AsType[*fs.PathError](err); unreadable || errors.Is(err, errIdentity) || ctx.Err() != nil {
			return nil, err
		}
		o.Skipped(err)
	}
	return nil, fmt.Errorf("%s has no complete scheduled backup with keys; to use another file, give its name", dir)
}

// candidates returns the names of the chosen cluster's backups, oldest first.
func (o Opener) candidates(dir string, all []string) ([]string, error) {
	clusters := map[string][]string{}
	for _, name := range all {
		if parts := nameParts.FindStringSubmatch(name); parts != nil {
			id := strings.Split(parts[3], "-")[1]
			clusters[id] = append(clusters[id], name)
		}
	}
	list := ""
	for _, id := range slices.Sorted(maps.Keys(clusters)) {
		names := clusters[id]
		if o.Cluster == "" && len(clusters) == 1 || strings.TrimLeft(id, "0") == strings.TrimLeft(o.Cluster, "0") {
			return names, nil
		}
		newest := nameParts.FindStringSubmatch(names[len(names)-1])[2]
		list += fmt.Sprintf("\n  %s  backups: %d, newest: %s", id, len(names), newest)
	}
	if list == "" {
		return nil, nil
	}
	return nil, fmt.Errorf("choose one of the clusters that have backups in %s with --cluster:%s", dir, list)
}
