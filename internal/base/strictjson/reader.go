// Package strictjson reads a JSON text (RFC 8259) with a known structure. It rejects everything else: bad syntax,
// invalid UTF-8, unpaired surrogates, unknown and duplicate fields, null, values of the wrong type, and data after the
// outermost object. Each error wraps errs.BadRequest and names the location, such as `then[2].put.vaule`.
//
// The caller requests the values in the order in which they appear, and the decoder only reads a value of the requested
// kind. So the nesting is limited by the caller's code, and a hostile text cannot make the decoder allocate memory.
//
// Rejected alternatives: encoding/json accepts most of the above. Unmarshaling into structs with json/v2 would copy
// every value, and check the limits only afterwards.
package strictjson

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json/jsontext"

	"pontoon/internal/base/errs"
)

// Reader reads one JSON text at a time. Call Reset before the first use, and after an error.
type Reader struct {
	data    []byte
	source  bytes.Buffer // wraps data; the decoder reads a bytes.Buffer in place, but copies from any other reader
	decoder jsontext.Decoder
	path    []step // leads to the current value
	line    int64  // line number in NDJSON, starting at 1, for errors; 0 for plain JSON
	texts   []byte // the latest strings that had escape sequences, without these
}

// maxReused is the most memory for strings that a Reader keeps for the next text, in bytes.
const maxReused = 32 << 10

// Reset starts reading data, and invalidates the results of Text. line is the line number for error messages, or 0 if
// data is a whole request body.
func (r *Reader) Reset(data []byte, line int64) {
	r.data = data
	r.source = *bytes.NewBuffer(data)
	r.path = r.path[:0]
	r.line = line
	r.texts = r.texts[:0]
	if cap(r.texts) > maxReused {
		r.texts = nil
	}
	r.decoder.Reset(&r.source, jsontext.AllowDuplicateNames(true)) // Object detects them without copying the names
}

// Size returns the length of the JSON text in bytes. No string in it is longer.
func (r *Reader) Size() int { return len(r.data) }

// step is one step of a path: a field, or an array element if name is empty.
type step struct {
	name  string
	index int
}

// Place returns the line and path of the current value, for error messages. The result is empty at the top level of a
// body.
func (r *Reader) Place() string {
	var b strings.Builder
	if r.line > 0 {
		b.WriteString("line " + strconv.FormatInt(r.line, 10))
		if len(r.path) > 0 {
			b.WriteString(": ")
		}
	}
	for i, s := range r.path {
		if s.name == "" {
			b.WriteString("[" + strconv.Itoa(s.index) + "]")
			continue
		}
		if i > 0 {
			b.WriteByte('.')
		}
		b.WriteString(s.name)
	}
	return b.String()
}

// Invalid returns an error that names the current location.
func (r *Reader) Invalid(what string) error {
	return &errs.Error{Err: errs.BadRequest, Detail: cmp.Or(r.Place(), "the body") + ": " + what}
}

// Expected returns the error for a value of the right kind, but with the wrong content.
func (r *Reader) Expected(want, got string) error {
	return r.Invalid("expected " + want + ", not " + errs.Quote(got))
}

var kindNames = map[jsontext.Kind]string{
	jsontext.KindNull:        "null",
	jsontext.KindFalse:       "false",
	jsontext.KindTrue:        "true",
	jsontext.KindString:      "a string",
	jsontext.KindNumber:      "a number",
	jsontext.KindBeginObject: "an object",
	jsontext.KindBeginArray:  "an array",
}

// unexpected returns the error if the next token does not start a value of the wanted kind.
func (r *Reader) unexpected(want string) error {
	token, err := r.decoder.ReadToken()
	if err != nil {
		return r.malformed(err)
	}
	return r.Invalid("expected " + want + ", not " + kindNames[token.Kind()])
}

// malformed translates a decoder error.
func (r *Reader) malformed(err error) error {
	if bytes.IndexByte(r.data, 0) >= 0 {
		return r.Invalid("the text contains a NUL byte; if the file is in UTF-16, save it as UTF-8")
	}
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return r.Invalid("unexpected end of JSON")
	}
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		err = syntax.Err // without the decoder's notation for the location
	}
	if err.Error() == "invalid UTF-8" { // the decoder does not export this error
		return r.Invalid("the string is not valid UTF-8; save the file as UTF-8, or send binary data as base64 " +
			"in key_b64 or value_b64")
	}
	return r.Invalid(err.Error())
}

// token consumes the next token, which must be of the given kind.
func (r *Reader) token(kind jsontext.Kind, want string) error {
	if r.decoder.PeekKind() != kind {
		return r.unexpected(want)
	}
	if _, err := r.decoder.ReadToken(); err != nil {
		return r.malformed(err)
	}
	return nil
}

// raw reads a string or a number as it appears in data.
func (r *Reader) raw(kind jsontext.Kind, want string) ([]byte, error) {
	if r.decoder.PeekKind() != kind {
		return nil, r.unexpected(want)
	}
	value, err := r.decoder.ReadValue()
	if err != nil {
		return nil, r.malformed(err)
	}
	return value, nil
}

// maxExcerpt is how many bytes of a number or of trailing data an error shows. Every valid number is shorter.
const maxExcerpt = 24

func excerpt(b []byte) string { return string(b[:min(len(b), maxExcerpt)]) }

// end checks that nothing follows the outermost value.
func (r *Reader) end() error {
	if len(r.path) > 0 {
		return nil
	}
	if rest := bytes.TrimLeft(r.data[r.decoder.InputOffset():], " \t\r\n"); len(rest) > 0 {
		return r.Invalid("unexpected data after the JSON value: " + errs.Quote(excerpt(rest)))
	}
	return nil
}

// Fields are the names of an object's fields, at most 64.
type Fields []string

// Seen is the set of fields that an object had.
type Seen struct {
	fields Fields
	bits   uint64 // bit i stands for fields[i]
}

// Count returns how many of the given fields the object had.
func (s Seen) Count(names ...string) (n int) {
	for i, field := range s.fields[:bits.Len64(s.bits)] {
		if s.bits&(1<<i) != 0 && slices.Contains(names, field) {
			n++
		}
	}
	return n
}

// Object reads an object. It calls read with the name of each field, and read consumes the value.
func (r *Reader) Object(fields Fields, read func(name string) error) (Seen, error) {
	seen := Seen{fields: fields}
	if err := r.token(jsontext.KindBeginObject, "an object"); err != nil {
		return seen, err
	}
	for r.decoder.PeekKind() != jsontext.KindEndObject {
		name, err := r.Text()
		if err != nil {
			return seen, err
		}
		i := slices.IndexFunc(fields, func(field string) bool { return field == string(name) })
		if i < 0 {
			return seen, r.unknown(name, fields)
		}

		r.path = append(r.path, step{name: fields[i]})
		if seen.bits&(1<<i) != 0 {
			return seen, r.Invalid("duplicate field")
		}
		seen.bits |= 1 << i
		if err := read(fields[i]); err != nil {
			return seen, err
		}
		r.path = r.path[:len(r.path)-1]
	}
	if err := r.token(jsontext.KindEndObject, "}"); err != nil {
		return seen, err
	}
	return seen, r.end()
}

// OneOf checks that the object had exactly one of the given fields.
func (r *Reader) OneOf(seen Seen, names ...string) error {
	if seen.Count(names...) == 1 {
		return nil
	}
	return r.Invalid("expected exactly one of the fields " + strings.Join(names, ", "))
}

// unknown returns the error for an unknown field. Its name becomes part of the path, unless it is long or needs quotes.
func (r *Reader) unknown(name []byte, fields Fields) error {
	const maxShownName = 64
	known := "; known fields: " + strings.Join(fields, ", ")
	shown := string(name[:min(len(name), maxShownName+1)])
	if len(shown) > maxShownName || strconv.Quote(shown) != `"`+shown+`"` || shown == "" {
		return r.Invalid("unknown field " + errs.Quote(shown) + known)
	}
	r.path = append(r.path, step{name: shown})
	return r.Invalid("unknown field" + known)
}

// Array reads an array. It calls read for each element, and read consumes the element.
func (r *Reader) Array(read func(i int) error) error {
	if err := r.token(jsontext.KindBeginArray, "an array"); err != nil {
		return err
	}
	for i := 0; r.decoder.PeekKind() != jsontext.KindEndArray; i++ {
		r.path = append(r.path, step{index: i})
		if err := read(i); err != nil {
			return err
		}
		r.path = r.path[:len(r.path)-1]
	}
	return r.token(jsontext.KindEndArray, "]")
}

// Text reads a string. The result may share memory with the input, and is valid until Reset.
func (r *Reader) Text() ([]byte, error) { return r.TextAs("a string") }

// TextAs is like Text. If the value is not a string, the error says that want was expected.
func (r *Reader) TextAs(want string) ([]byte, error) {
	quoted, err := r.raw(jsontext.KindString, want)
	if err != nil {
		return nil, err
	}
	if bytes.IndexByte(quoted, '\\') < 0 {
		return quoted[1 : len(quoted)-1], nil
	}
	if len(quoted) > cap(r.texts)-len(r.texts) {
		r.texts = slices.Grow([]byte(nil), len(quoted)) // earlier results keep the old memory
	}
	start := len(r.texts)
	r.texts, err = jsontext.AppendUnquote(r.texts, quoted) // cannot fail, because the decoder has checked the string
	return slices.Clip(r.texts[start:]), err
}

// SkipText checks a string like Text, but does not decode it.
func (r *Reader) SkipText() error {
	_, err := r.raw(jsontext.KindString, "a string")
	return err
}

// Integer reads a whole number between least and most.
func (r *Reader) Integer(least, most int64) (int64, error) {
	s, err := r.Number("a whole number")
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || s == "-0" || n < least {
		return 0, r.Expected(fmt.Sprintf("a whole number from %d", least), s)
	}
	if n > most {
		return 0, r.Expected(fmt.Sprintf("a whole number from %d to %d", least, most), s)
	}
	return n, nil
}

// Number reads a number as text. It truncates a very long number, but the result is still too long for 64 bits.
// want describes the expected value in error messages.
func (r *Reader) Number(want string) (string, error) {
	digits, err := r.raw(jsontext.KindNumber, want)
	if err != nil {
		return "", err
	}
	// The decoder reads 07 as two numbers, and would report the second one outside this field.
	if rest := r.decoder.UnreadBuffer(); len(rest) > 0 && '0' <= rest[0] && rest[0] <= '9' {
		return "", r.Invalid("expected " + want + ", without leading zeros")
	}
	return excerpt(digits), nil
}

// Bool reads true or false.
func (r *Reader) Bool() (bool, error) {
	const want = "true or false"
	if r.decoder.PeekKind() == jsontext.KindTrue {
		return true, r.token(jsontext.KindTrue, want)
	}
	return false, r.token(jsontext.KindFalse, want)
}

// Time reads a time in the format of RFC 3339.
func (r *Reader) Time() (time.Time, error) {
	s, err := r.Text()
	if err != nil {
		return time.Time{}, err
	}
	t, err := time.Parse(time.RFC3339Nano, string(s))
	if err != nil || t.IsZero() {
		return time.Time{}, r.Expected(`an RFC 3339 time such as "2030-01-02T15:04:05Z"`, string(s))
	}
	return t, nil
}
