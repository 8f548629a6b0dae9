package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"pontoon/internal/base/flagname"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

// A cluster's format is the version of the data encoding with which it was created. Each member keeps that number in
// the file "format". Builds with formats 12 and 13 look the same to their peers, and so do their snapshots while the
// history is empty. But the format affects the checksums with which members compare their data, so a member that
// guessed wrong would be found to have diverged from its cluster. A member without data therefore joins only if a peer
// tells it the format, and the advice for a lost file "format" comes from the checksums in the log.

var errUnknownFormat = errors.New("this member cannot determine the format of the cluster's data")

// unknownFormat returns the error for a member without data whose peer at url is too old to tell it the format.
func (j *Joiner) unknownFormat(url string) error {
	return storage.Refusef("%w, because %s runs an earlier build; the cluster was not changed; start this member with "+
		"that build, and upgrade it afterward, or upgrade another member first",
		errUnknownFormat, withScheme(&j.Cfg, url))
}

// queryFormat returns the format of the cluster that info describes, or zero if none of its running members can tell.
func (j *Joiner) queryFormat(ctx context.Context, info *transport.ClusterInfo) int {
	if format := cmp.Or(info.Format, j.Format); format != 0 {
		return format
	}
	for peer := range j.Call.QueryAll(ctx, otherURLs(&j.Cfg, info.Members.Members)) {
		if peer.Err == nil && peer.Info.Members.ClusterID == info.Members.ClusterID && peer.Info.Format != 0 {
			return peer.Info.Format
		}
	}
	return 0
}

// AddFormatAdvice returns the error for a data directory that could not be read. If the file "format" is the cause, the
// result says how to repair that file. Otherwise, it is cause.
func AddFormatAdvice(dir string, cause error, names flagname.Style) error {
	noFormat := errors.As(cause, new(*storage.NoFormatError))
	if !noFormat && !errors.Is(cause, storage.ErrDamaged) {
		return cause
	}
	if err := checkFormatFile(dir, names); err != nil {
		return err
	}
	if noFormat {
		return fmt.Errorf("%w; it has no data in format 12 or 13, so check --data-dir; if an earlier build has used it: %s",
			cause, storage.EarlierFormatHint)
	}
	return cause
}

// checkFormatFile returns an error if dir has readable data, but its file "format" is missing, damaged or wrong.
func checkFormatFile(dir string, names flagname.Style) error {
	format, problem := storage.DescribeFormatFile(dir)
	if format != 0 {
		if loaded, err := storage.ReadInFormat(dir, format, names); err != nil || loaded != nil {
			return err
		}
	}
	hint, err := adviseFormat(dir, names)
	if err != nil || hint == "" {
		return err
	}
	return fmt.Errorf("%w; %s", problem, hint)
}

// adviseFormat says how to restore the file "format". It looks for a format in which the data in dir can be read and
// matches the checksums in its log. The result is empty if there is none. It changes nothing.
func adviseFormat(dir string, names flagname.Style) (hint string, err error) {
	for _, format := range []int{storage.CurrentFormat, storage.Format12} {
		loaded, err := storage.ReadInFormat(dir, format, names)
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
