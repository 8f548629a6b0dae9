package join

import (
	"errors"
	"fmt"

	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/storage"
)

// Builds with formats 12 and 13 look the same to their peers, and so do their snapshots while the history is empty. A
// member that guessed wrong would compute other checksums than its cluster. So a member without data joins only if a
// peer tells it the format, and a lost file "format" is recovered from the checksums in the log.

var errUnknownFormat = errors.New("this member cannot determine the format of the cluster's data")

// unknownFormat returns the error for a member without data whose peer at url is too old to tell it the format.
func (j *Joiner) unknownFormat(url string) error {
	return fmt.Errorf("%w: %w, because %s runs an earlier build; nothing was changed; start this member with that build, "+
		"and upgrade it afterward, or upgrade another member first", storage.ErrRefused, errUnknownFormat, withScheme(&j.Cfg, url))
}

// AddFormatAdvice adds the next step to a storage.NoFormatError, and returns other errors unchanged.
func AddFormatAdvice(refusal error) error {
	missing, ok := errors.AsType[*storage.NoFormatError](refusal)
	if !ok {
		return refusal
	}
	format, err := findFormat(missing.Dir)
	switch {
	case err != nil:
		return errors.Join(refusal, err)
	case format == 0:
		return fmt.Errorf("%w; it has no data in format 12 or 13, so check --data-dir; if an earlier build has used it: %s",
			refusal, storage.EarlierFormatHint)
	}
	return fmt.Errorf("%w; %s", refusal, storage.FormatHint(missing.Dir, format))
}

// checkFormatFile returns an error if data only seems damaged, because the file "format" has the wrong number.
func checkFormatFile(disk *storage.Store) error {
	if disk.Format() == 0 {
		return nil // that file is the damaged one
	}
	loaded, err := storage.ReadInFormat(disk.Dir, disk.Format())
	if err != nil || loaded != nil {
		return err
	}
	format, err := findFormat(disk.Dir)
	if err != nil || format == 0 {
		return err
	}
	return fmt.Errorf("%w: the data in %s has format %d, but its file \"format\" says %d; %s",
		storage.ErrRefused, disk.Dir, format, disk.Format(), storage.FormatHint(disk.Dir, format))
}

// findFormat returns a format in which the data in dir can be read and matches the checksums in its log, or zero if
// there is none. It changes nothing.
func findFormat(dir string) (int, error) {
	for _, format := range []int{storage.CurrentFormat, storage.Format12} {
		loaded, err := storage.ReadInFormat(dir, format)
		if err != nil {
			return 0, err
		}
		if loaded == nil {
			continue
		}
		if status, err := fsm.Replay(loaded); err == nil && status == consistency.Consistent {
			return format, nil
		}
	}
	return 0, nil
}
