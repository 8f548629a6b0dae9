package keyfiles

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/dustin/go-humanize/english"

	"pontoon/api"
	"pontoon/internal/base/errs"
)

// IsText reports whether a value is UTF-8 without NUL.
func IsText(value []byte) bool { return utf8.Valid(value) && bytes.IndexByte(value, 0) < 0 }

// isBareLine reports whether a value is one line of text, which may be empty, without a line break.
func isBareLine(value []byte) bool { return !bytes.ContainsAny(value, "\r\n") && IsText(value) }

// cutLineBreak returns a one-line value without its final LF or CRLF, and reports whether it had one. It returns other
// values as they are.
func cutLineBreak(value []byte) (line []byte, found bool) {
	line, found = bytes.CutSuffix(value, []byte("\n"))
	line = bytes.TrimSuffix(line, []byte("\r"))
	if !found || !isBareLine(line) {
		return value, false
	}
	return line, true
}

// WithoutFinalLineBreaks returns the same keys, but their one-line values do not end in a line break.
func (s Source) WithoutFinalLineBreaks() Source {
	trimmed := s
	trimmed.each = func(visit visitor, note noter) (int64, error) {
		return s.each(func(e *api.Entry) error {
			e.Value, _ = cutLineBreak(e.Value)
			return visit(e)
		}, note)
	}
	return trimmed
}

// LineBreakCheck finds the one-line values whose final line break may be an editor's slip.
type LineBreakCheck struct {
	newKeys []string // with such values, in ascending order
}

// Checked returns the same keys as s, but fails at their end if a stored one-line value would gain a final line break.
// It calls eachStored only if s has a one-line value that ends in one.
func (c *LineBreakCheck) Checked(s Source, eachStored func(visit func(*api.Entry)) error) Source {
	checked := s
	checked.each = func(visit visitor, note noter) (int64, error) {
		keys := map[string]bool{}
		revision, err := s.each(func(e *api.Entry) error {
			if _, found := cutLineBreak(e.Value); found {
				keys[e.Key] = true
			}
			return visit(e)
		}, note)
		if err != nil || len(keys) == 0 {
			return revision, err
		}
		return revision, c.compare(keys, eachStored)
	}
	return checked
}

// compare looks up the keys whose one-line values end in a line break. It modifies keys.
func (c *LineBreakCheck) compare(keys map[string]bool, eachStored func(visit func(*api.Entry)) error) error {
	var gaining []string
	err := eachStored(func(e *api.Entry) {
		if keys[e.Key] && e.Lease == 0 && isBareLine(e.Value) { // a deploy cannot change a key with a lease
			gaining = append(gaining, e.Key)
		}
		delete(keys, e.Key)
	})
	if err != nil {
		return err
	}
	if len(gaining) > 0 {
		return fmt.Errorf("%s would gain a final line break, such as %s; editors add one, but many programs cannot parse it\n"+
			"to leave it out of all one-line values, add --trim-line-break; to keep it, add --trim-line-break=false",
			english.Plural(len(gaining), "one-line value", ""), errs.Quote(gaining[0]))
	}
	c.newKeys = slices.Sorted(maps.Keys(keys))
	return nil
}

// Remark says how many new one-line values end in a line break, or is empty if none does. The source must have been read
// to its end.
func (c *LineBreakCheck) Remark() string {
	if len(c.newKeys) == 0 {
		return ""
	}
	return fmt.Sprintf("Note: %s in a line break, such as %s. To leave it out, add --trim-line-break.",
		english.Plural(len(c.newKeys), "new one-line value ends", "new one-line values end"), errs.Quote(c.newKeys[0]))
}
