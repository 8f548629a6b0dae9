package importer

import (
	"cmp"
	"errors"
	"fmt"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/backupfile"
)

// Error is the error of an import that has stopped at a line.
type Error struct {
	Err     error
	Line    int64         // counted from 1
	Applied *api.Imported // the result of the earlier lines; nil if the import has failed as a whole
	Outcome api.Outcome   // empty if it is the outcome of Err
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// ChunkFailed returns the error if the chunk was not applied, or may not have been. An import in one piece fails as a
// whole, so no line is named, unless its caller has already changed the store.
func (im *Import) ChunkFailed(err error) error {
	if im.Options.Mode != Streamed && !im.HasChangedStore() {
		return err
	}
	first := cmp.Or(im.chunk.first, im.Lines.LineNumber()) // no chunk has the trailer
	what := fmt.Sprintf("line %d", first)
	if im.chunk.last > first {
		what = fmt.Sprintf("lines %d to %d", first, im.chunk.last)
	}
	return im.stoppedAt(first, &errs.Error{Err: err, Detail: what + ": " + err.Error()})
}

// Stopped returns the error if all lines before the latest one were applied.
func (im *Import) Stopped(err error) error { return im.stoppedAt(im.Lines.LineNumber(), err) }

// readFailed returns the error for im.readErr.
func (im *Import) readFailed() error {
	switch {
	case im.Options.Mode != Streamed:
		return im.readErr
	case !errors.Is(im.readErr, ErrBodyStopped):
		return im.Stopped(im.readErr)
	}
	last := im.Lines.LineNumber()
	first := cmp.Or(im.chunk.first, last)
	detail := fmt.Sprintf("line %d: %v; nothing was applied from line %d on", last, im.readErr, first)
	return im.stoppedAt(first, im.Lines.Incomplete(detail))
}

// stoppedAt returns the error if the lines before the given one were applied and that one was not.
func (im *Import) stoppedAt(line int64, err error) error {
	advised := errs.WithHints(err, func(a errs.Audience) string { return im.hint(line, err, a) })
	stopped := &Error{Err: advised, Line: line, Applied: new(im.done)}
	if im.HasChangedStore() && errs.Find(err).Outcome != api.OutcomeUnknown {
		stopped.Outcome = api.OutcomeApplied
	}
	return stopped
}

// hint returns the advice for an import that has stopped. After some errors, it would be useless to continue.
func (im *Import) hint(line int64, err error, a errs.Audience) string {
	if im.Lines.Totals().Tokens > 0 && errors.Is(err, errs.ExceedsMemory) {
		return "restore the backup without its tokens, or on a member with more memory"
	}
	if errors.Is(err, errs.Unprotected) || errors.Is(err, errs.RestoreSuperseded) {
		return errs.FindFor(err, a).Hint
	}
	for _, wrongFile := range []*errs.Error{backupfile.ErrJoinedLines, backupfile.ErrLineEnds, backupfile.ErrNotExport} {
		if errors.Is(err, wrongFile) {
			return wrongFile.HintFor(a)
		}
	}
	return im.HowToContinue(line, err, a)
}

// continueFromLine is Import.HowToContinue for a plain import.
func continueFromLine(line int64, err error, a errs.Audience) string {
	if errors.Is(err, errs.Incomplete) {
		return ""
	}
	return fmt.Sprintf("continue from line %d: %s", line, errs.FindFor(err, a).Hint)
}
