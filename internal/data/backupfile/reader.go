package backupfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/secret"
	"pontoon/internal/base/textfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/record"
)

// Verify reads a backup and checks that it is complete and can be restored. It returns the key count, the token count
// without revocations, and the highest revision.
func Verify(backup io.Reader) (api.Trailer, error) {
	return ReadKeys(backup, func(Line) error { return nil })
}

// Read is like Verify, but also calls visit for each line. If visit fails, Read stops and returns that error.
func Read(backup io.Reader, visit func(Line) error) (api.Trailer, error) {
	return newBackupReader(backup).readAll(visit)
}

// ReadKeys is a faster Read for callers that ignore the values of entries, which may be empty. It makes the same checks.
func ReadKeys(backup io.Reader, visit func(Line) error) (api.Trailer, error) {
	r := newBackupReader(backup)
	r.json.SkipValues = true
	return r.readAll(visit)
}

func newBackupReader(backup io.Reader) *Reader {
	r := NewReader(backup, Options{Limits: StoredLimits, Backup: true})
	r.lines.keep = true // no other request is waiting for this memory
	return r
}

func (r *Reader) readAll(visit func(Line) error) (api.Trailer, error) {
	err := r.Each(visit)
	if errors.Is(err, ErrNotExport) {
		return api.Trailer{}, fmt.Errorf("%w; %s", err, ErrNotExport.Hint)
	}
	if _, invalid := errors.AsType[*errs.Error](err); invalid && !errors.Is(err, ErrLineEnds) {
		return api.Trailer{}, fmt.Errorf("this backup cannot be restored: %w; use another one", err)
	}
	if err != nil {
		return api.Trailer{}, err
	}
	totals := r.Totals()
	totals.Tokens -= r.revocations
	return totals, nil
}

// Limits are the limits that apply to each entry.
type Limits struct {
	KeyBytes       int
	ValueBytes     int64
	MinTTL, MaxTTL time.Duration
}

// StoredLimits include every entry that a store can contain.
var StoredLimits = Limits{
	KeyBytes:   record.MaxKeySize,
	ValueBytes: kv.MaxValueSize,
	MinTTL:     time.Millisecond,
	MaxTTL:     kv.MaxTTL,
}

// Options configure a Reader.
type Options struct {
	Limits Limits
	// Backup requires the trailer, and revisions that a store can reach. It is false for an ordinary import.
	Backup bool
	// Reserve, if it is not nil, is called before the memory for a long line grows by n bytes, or shrinks if n is
	// negative. If it fails, the Reader returns its error.
	Reserve func(n int) error
}

// Reader reads and checks one line at a time. If the content is invalid, its methods return an *errs.Error that names
// the line. Errors from the underlying reader are returned unchanged.
type Reader struct {
	options Options
	lines   lineReader
	json    kvjson.Reader // reused for each line
	number  int64         // see LineNumber
	totals  api.Trailer   // see Totals
	joined  error         // set if the current line is the first one, and seems to contain several objects

	revocations int64 // token lines that Each has skipped
}

// ErrJoinedLines is the error for input whose line breaks have been removed.
var ErrJoinedLines = &errs.Error{
	Err:    errs.BadRequest,
	Detail: "line 1: the line breaks between the entries are missing",
	Hint:   "send the file with curl --data-binary, because -d removes the line breaks",
}

// ErrLineEnds is the error for input whose line breaks have been converted to carriage returns.
var ErrLineEnds = &errs.Error{
	Err:    errs.BadRequest,
	Detail: "line 1: the lines end with a carriage return (CR) only; convert the line breaks to LF or CRLF",
	Hint:   "convert the file, for example with mac2unix, then retry",
}

// ErrNotExport is the error for input whose first line does not even resemble an entry, a token or a trailer.
var ErrNotExport = &errs.Error{
	Err:    errs.BadRequest,
	Detail: "the file is not an export or a backup of Pontoon, which is UTF-8 with one JSON object per line",
	Hint: "pontoon restore also reads the output of consul kv export and etcdctl get -w json; " +
		"for a directory of values, use pontoon apply; to store a file as one value, use pontoon put KEY < FILE",
}

// NewReader returns a Reader for the lines in src, which it decodes with package textfile.
func NewReader(src io.Reader, o Options) *Reader {
	// The longest line has the longest key and value, with each byte escaped as \u0001.
	const otherFields = 4 << 10
	longest := 6*(int(o.Limits.ValueBytes)+o.Limits.KeyBytes) + otherFields

	decode := textfile.NewReader
	if o.Backup {
		decode = textfile.NewBackupReader
	}
	r := &Reader{options: o, lines: newLineReader(decode(src), longest)}
	if o.Reserve != nil {
		r.lines.reserve = o.Reserve
	}
	return r
}

// LineNumber returns the number of the last line that was read, starting at 1.
func (r *Reader) LineNumber() int64 { return r.number }

// Totals returns the counts of items and tokens read so far, and the highest revision. End is set once the trailer has
// been read and matches these counts.
func (r *Reader) Totals() api.Trailer { return r.totals }

// Each calls visit for each line of a backup, until a line is invalid or visit fails. It also checks the tokens, and
// skips those that are revocations.
func (r *Reader) Each(visit func(Line) error) error {
	for {
		l, err := r.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if l.Token != "" {
			t, err := r.DecodeToken(&l)
			if err != nil {
				return err
			}
			if t.IsRevocation() {
				r.revocations++
				continue
			}
		}
		if err := visit(l); err != nil {
			return err
		}
	}
}

// Next returns the next entry, delete or token, and io.EOF after the last one. It does not decode tokens.
func (r *Reader) Next() (Line, error) {
	for {
		l, err := r.parseNext()
		if err != nil && r.joined != nil {
			return l, r.joined
		}
		if err != nil {
			return l, err
		}
		revision := max(l.ModRevision, l.trailer.Revision)
		if r.options.Backup && revision > kv.MaxStoredRevision {
			return l, r.json.Invalid("revisions of a backup must not exceed " + strconv.Itoa(kv.MaxStoredRevision))
		}
		r.totals.Revision = max(r.totals.Revision, revision)

		switch {
		case l.trailer.End:
			if err := r.checkTrailer(l.trailer); err != nil {
				return l, err
			}
			r.totals.End = true // the next iteration checks that only blank lines follow
		case l.Token != "":
			r.totals.Tokens++
			return l, nil
		default:
			r.totals.Items++
			if !l.timeToLive(r.options.Backup) {
				problem := fmt.Sprintf("expires must be within %v, the maximum TTL in the HTTP API", kvjson.MaxTTL)
				return l, r.json.Invalid(problem)
			}
			return l, nil
		}
	}
}

// parseNext parses the next line that is not blank.
func (r *Reader) parseNext() (Line, error) {
	text, err := r.nextText()
	if err == io.EOF && r.options.Backup && !r.totals.End {
		return Line{}, r.Incomplete(fmt.Sprintf("the backup ends after line %d, without its `end` line", r.number))
	}
	if err != nil {
		return Line{}, err
	}

	r.json.Reset(text, r.number)
	if r.totals.End {
		return Line{}, r.json.Invalid("unexpected line after the end of the export")
	}
	l, err := parseLine(&r.json, &r.options.Limits)
	isFirst := r.totals.Items+r.totals.Tokens == 0
	if err != nil && isFirst && !exportLine.Match(text) {
		return l, notExport(text, err)
	}
	if err != nil && r.lines.unterminated && r.options.Backup {
		return l, r.Incomplete(fmt.Sprintf("line %d is truncated", r.number))
	}
	l.Raw = text
	return l, err
}

// notExport returns the error for a first line that is in another format. err is the parser's.
func notExport(text []byte, err error) error {
	if text[0] == '{' && json.Valid(text) { // it may be a user's own line, so name the unknown field
		return &errs.Error{Err: ErrNotExport, Detail: ErrNotExport.Detail + "; " + err.Error(), Hint: ErrNotExport.Hint}
	}
	return ErrNotExport
}

// exportLine matches a line that may be invalid or truncated, but is meant to be in this format: an object with a field
// of this format before any nested value, or one that ends within the name of its first field.
var exportLine = regexp.MustCompile(`^\s*\{([^{[]*"(` + strings.Join(lineFields, "|") + `)"|"\w*$)`)

// nextText returns the text of the next line that is not blank.
func (r *Reader) nextText() ([]byte, error) {
	for {
		text, err := r.lines.next()
		r.joined = nil
		if r.number == 0 {
			r.joined = checkJoined(text)
		}
		if err == io.EOF {
			return nil, err
		}
		r.number++
		if errors.Is(err, errLineTooLong) {
			detail := fmt.Sprintf("line %d exceeds the limit of %d bytes", r.number, r.lines.limit)
			return nil, &errs.Error{Err: errs.TooLarge, Detail: detail}
		}
		if _, is := errors.AsType[textfile.EncodingError](err); is {
			return nil, &errs.Error{Err: errs.BadRequest, Detail: fmt.Sprintf("line %d: %v", r.number, err)}
		}
		if err != nil {
			return nil, err
		}
		if len(bytes.TrimLeft(text, " \t\r")) > 0 {
			return text, nil
		}
	}
}

// checkJoined returns an error if one JSON object follows another in text, which may be invalid or truncated.
func checkJoined(text []byte) error {
	inString := false
	for i := 0; i < len(text); i++ {
		switch {
		case text[i] == '\\':
			i++
		case text[i] == '"':
			inString = !inString
		case !inString && bytes.HasPrefix(text[i:], []byte(`}{"`)):
			return ErrJoinedLines
		case !inString && bytes.HasPrefix(text[i:], []byte("}\r")) && bytes.HasPrefix(bytes.TrimLeft(text[i+1:], "\r"), []byte("{")):
			return ErrLineEnds
		}
	}
	return nil
}

// checkTrailer compares the counts in the trailer with the lines that were read.
func (r *Reader) checkTrailer(trailer api.Trailer) error {
	const mismatch = "line %d: the last line says %d %s, but there are %d; the export is incomplete"
	if trailer.Items != r.totals.Items {
		return r.Incomplete(fmt.Sprintf(mismatch, r.number, trailer.Items, "items", r.totals.Items))
	}
	if trailer.Tokens != r.totals.Tokens {
		return r.Incomplete(fmt.Sprintf(mismatch, r.number, trailer.Tokens, "tokens", r.totals.Tokens))
	}
	return nil
}

// Incomplete returns the error for missing lines: errs.Incomplete for a backup, and otherwise errs.BadRequest.
func (r *Reader) Incomplete(detail string) error {
	if r.options.Backup {
		return &errs.Error{Err: errs.Incomplete, Detail: detail}
	}
	return &errs.Error{Err: errs.BadRequest, Detail: detail}
}

// DecodeToken returns the token in the line that Next has just returned, and sets l.Expired. It is a separate step so
// that the caller can reserve memory first or skip the token.
func (r *Reader) DecodeToken(l *Line) (kv.SavedToken, error) {
	t, err := kv.DecodeToken(l.Value)
	l.Expired = t.TTL != 0 && t.Expires <= time.Now().UnixMilli()
	reservedName := t.Name == secret.TokenName && !t.User
	if err != nil || t.Name != l.Token || reservedName {
		return t, r.json.Invalid("the token is damaged")
	}
	return t, nil
}
