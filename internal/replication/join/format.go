package join

import (
	"cmp"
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
	hint, err := adviseFormat(missing.Dir)
	if err != nil {
		return errors.Join(refusal, err)
	}
	noData := "it has no data in format 12 or 13, so check --data-dir; if an earlier build has used it: " +
		storage.EarlierFormatHint
	return fmt.Errorf("%w; %s", refusal, cmp.Or(hint, noData))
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
	hint, err := adviseFormat(disk.Dir)
	if err != nil || hint == "" {
		return err
	}
	return fmt.Errorf("%w: the data in %s does not have format %d, as its file \"format\" says; %s",
		storage.ErrRefused, disk.Dir, disk.Format(), hint)
}

// adviseFormat says how to restore the file "format". It looks for a format in which the data in dir can be read and
// matches the checksums in its log. The result is empty if there is none. It changes nothing.
func adviseFormat(dir string) (hint string, err error) {
	for _, format := range []int{storage.CurrentFormat, storage.Format12} {
		loaded, err := storage.ReadInFormat(dir, format)
		if err != nil {
			return "", err
		}
		if loaded == nil {
			continue
		}
		if status, err := fsm.Replay(loaded); err != nil || status != consistency.Consistent {
			continue
		}
		if hint == "" {
			hint = storage.FormatHint(dir, format)
		} else if table := loaded.Table(); len(table.Members) > 1 && storage.UsesFormat12(format, table) {
			return "copy that file from another member", nil // both formats fit, but it must be that of the others
		}
	}
	return hint, nil
}
