package httpapi

import (
	"bytes"
	"cmp"
	"encoding/base64"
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

// jsonReader reads a JSON text (RFC 8259) with a known structure. It rejects everything else, and reports the location,
// such as `then[2].put.vaule`. The decoder rejects bad syntax, invalid UTF-8 and unpaired surrogates; jsonReader adds
// unknown and duplicate fields, null, values of another type, and data after the text.
//
// The caller requests the values in the order in which they appear, and the decoder only reads a value of the requested
// kind. So the nesting is limited by the caller's code, and a hostile text cannot make the decoder allocate memory.
//
// Rejected alternatives: encoding/json accepts most of the above. Unmarshaling into structs with json/v2 would copy
// every value, and check the limits only afterwards.
//
// After an error, a jsonReader must be reset before it is used again.
type jsonReader struct {
	data    []byte
	source  bytes.Buffer // wraps data; the decoder reads a bytes.Buffer in place, but copies from any other reader
	decoder jsontext.Decoder
	path    []jsonStep // leads to the current value
	line    int64      // line number in NDJSON, starting at 1, for errors; 0 for plain JSON
}

func newJSONReader(data []byte) *jsonReader {
	r := new(jsonReader)
	r.reset(data, 0)
	return r
}

// reset starts reading another text, which has the given line number.
func (r *jsonReader) reset(data []byte, line int64) {
	r.data = data
	r.source = *bytes.NewBuffer(data)
	r.path = r.path[:0]
	r.line = line
	r.decoder.Reset(&r.source, jsontext.AllowDuplicateNames(true)) // object detects them without copying the names
}

// jsonStep is one step of a path: a field, or an array element if name is empty.
type jsonStep struct {
	name  string
	index int
}

// place returns the path for errors; it is empty at the top level.
func (r *jsonReader) place() string {
	var b strings.Builder
	if r.line > 0 {
		b.WriteString(lineText(r.line))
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

// bad returns an error at the current place.
func (r *jsonReader) bad(what string) error {
	return badRequest(cmp.Or(r.place(), "the body") + ": " + what)
}

// wrong returns the error for a value of the right kind, but with the wrong content.
func (r *jsonReader) wrong(want, got string) error {
	return r.bad("expected " + want + ", not " + errs.Quote(got))
}

var jsonKindNames = map[jsontext.Kind]string{
	jsontext.KindNull:        "null",
	jsontext.KindFalse:       "false",
	jsontext.KindTrue:        "true",
	jsontext.KindString:      "a string",
	jsontext.KindNumber:      "a number",
	jsontext.KindBeginObject: "an object",
	jsontext.KindBeginArray:  "an array",
}

// unexpected returns the error if the next token does not start a value of the wanted kind.
func (r *jsonReader) unexpected(want string) error {
	token, err := r.decoder.ReadToken()
	if err != nil {
		return r.malformed(err)
	}
	return r.bad("expected " + want + ", not " + jsonKindNames[token.Kind()])
}

// malformed translates a decoder error.
func (r *jsonReader) malformed(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return r.bad("unexpected end of JSON")
	}
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		err = syntax.Err // without the decoder's notation for the location
	}
	if err.Error() == "invalid UTF-8" { // the decoder does not export this error
		return r.bad("the string is not valid UTF-8; send such bytes as base64 in key_b64 or value_b64")
	}
	return r.bad(err.Error())
}

// token consumes the next token, which must be of the given kind.
func (r *jsonReader) token(kind jsontext.Kind, want string) error {
	if r.decoder.PeekKind() != kind {
		return r.unexpected(want)
	}
	if _, err := r.decoder.ReadToken(); err != nil {
		return r.malformed(err)
	}
	return nil
}

// raw reads a string or a number as it appears in data.
func (r *jsonReader) raw(kind jsontext.Kind, want string) ([]byte, error) {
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
func (r *jsonReader) end() error {
	if len(r.path) > 0 {
		return nil
	}
	if rest := bytes.TrimLeft(r.data[r.decoder.InputOffset():], " \t\r\n"); len(rest) > 0 {
		return r.bad("unexpected data after the JSON value: " + errs.Quote(excerpt(rest)))
	}
	return nil
}

// jsonFields are the names of an object's fields, at most 64.
type jsonFields []string

// jsonSeen is the set of fields that an object had.
type jsonSeen struct {
	fields jsonFields
	bits   uint64 // bit i stands for fields[i]
}

// count returns how many of the given fields the object had.
func (s jsonSeen) count(names ...string) (n int) {
	for i, field := range s.fields[:bits.Len64(s.bits)] {
		if s.bits&(1<<i) != 0 && slices.Contains(names, field) {
			n++
		}
	}
	return n
}

// object reads an object. It calls read with the name of each field, and read consumes the value.
func (r *jsonReader) object(fields jsonFields, read func(name string) error) (jsonSeen, error) {
	seen := jsonSeen{fields: fields}
	if err := r.token(jsontext.KindBeginObject, "an object"); err != nil {
		return seen, err
	}
	for r.decoder.PeekKind() != jsontext.KindEndObject {
		name, err := r.text()
		if err != nil {
			return seen, err
		}
		i := slices.IndexFunc(fields, func(field string) bool { return field == string(name) })
		if i < 0 {
			return seen, r.unknown(name, fields)
		}

		r.path = append(r.path, jsonStep{name: fields[i]})
		if seen.bits&(1<<i) != 0 {
			return seen, r.bad("duplicate field")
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

// oneOf checks that the object had exactly one of the given fields.
func (r *jsonReader) oneOf(seen jsonSeen, names ...string) error {
	if seen.count(names...) == 1 {
		return nil
	}
	return r.bad("expected exactly one of the fields " + strings.Join(names, ", "))
}

// unknown returns the error for an unknown field. Its name becomes part of the path, unless it is long or needs quotes.
func (r *jsonReader) unknown(name []byte, fields jsonFields) error {
	const maxShownName = 64
	known := "; known fields: " + strings.Join(fields, ", ")
	shown := string(name[:min(len(name), maxShownName+1)])
	if len(shown) > maxShownName || strconv.Quote(shown) != `"`+shown+`"` || shown == "" {
		return r.bad("unknown field " + errs.Quote(shown) + known)
	}
	r.path = append(r.path, jsonStep{name: shown})
	return badRequest(r.place() + ": unknown field" + known)
}

// array reads an array. It calls read for each element, and read consumes the element.
func (r *jsonReader) array(read func(i int) error) error {
	if err := r.token(jsontext.KindBeginArray, "an array"); err != nil {
		return err
	}
	for i := 0; r.decoder.PeekKind() != jsontext.KindEndArray; i++ {
		r.path = append(r.path, jsonStep{index: i})
		if err := read(i); err != nil {
			return err
		}
		r.path = r.path[:len(r.path)-1]
	}
	return r.token(jsontext.KindEndArray, "]")
}

// text reads a string. The result may be part of data.
func (r *jsonReader) text() ([]byte, error) {
	quoted, err := r.raw(jsontext.KindString, "a string")
	if err != nil {
		return nil, err
	}
	if bytes.IndexByte(quoted, '\\') < 0 {
		return quoted[1 : len(quoted)-1], nil
	}
	return jsontext.AppendUnquote(nil, quoted) // cannot fail, because the decoder has checked the string
}

// base64 decodes a string that was just read (RFC 4648, section 4): padded, without line breaks.
func (r *jsonReader) base64(s []byte) ([]byte, error) {
	b, err := base64.StdEncoding.Strict().AppendDecode([]byte{}, s)
	if err != nil || slices.Contains(s, '\n') || slices.Contains(s, '\r') {
		return nil, r.wrong("base64 with + and /, padding and no line breaks", string(s))
	}
	return b, nil
}

// integer reads a whole number between least and most.
func (r *jsonReader) integer(least, most int64) (int64, error) {
	s, err := r.number("a whole number")
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || s == "-0" || n < least {
		return 0, r.wrong(fmt.Sprintf("a whole number from %d", least), s)
	}
	if n > most {
		return 0, r.wrong(fmt.Sprintf("a whole number from %d to %d", least, most), s)
	}
	return n, nil
}

// memberID reads a positive number of up to 64 bits.
func (r *jsonReader) memberID() (uint64, error) {
	const want = "a member ID, which is a whole number from 1"
	s, err := r.number(want)
	if err != nil {
		return 0, err
	}
	id, err := strconv.ParseUint(s, 10, 64)
	if err != nil || id == 0 {
		return 0, r.wrong(want, s)
	}
	return id, nil
}

// number reads a number as text. It truncates a very long number, but the result is still too long for 64 bits.
func (r *jsonReader) number(want string) (string, error) {
	digits, err := r.raw(jsontext.KindNumber, want)
	if err != nil {
		return "", err
	}
	// The decoder reads 07 as two numbers, and would report the second one outside this field.
	if rest := r.decoder.UnreadBuffer(); len(rest) > 0 && '0' <= rest[0] && rest[0] <= '9' {
		return "", r.bad("expected " + want + ", without leading zeros")
	}
	return excerpt(digits), nil
}

func (r *jsonReader) boolean() (bool, error) {
	const want = "true or false"
	if r.decoder.PeekKind() == jsontext.KindTrue {
		return true, r.token(jsontext.KindTrue, want)
	}
	return false, r.token(jsontext.KindFalse, want)
}

// lease reads the ID of a lease. It is a string, because programs that parse numbers as floating point would lose
// digits.
func (r *jsonReader) lease() (int64, error) {
	const want = `a lease ID as a string of decimal digits, such as "7"`
	if r.decoder.PeekKind() != jsontext.KindString {
		return 0, r.unexpected(want)
	}
	s, err := r.text()
	if err != nil {
		return 0, err
	}
	id, ok := parseLeaseID(string(s))
	if !ok {
		return 0, r.wrong(want, string(s))
	}
	return id, nil
}

// ttl reads a duration, with the same rules as for the query option ttl.
func (r *jsonReader) ttl() (time.Duration, error) { return r.duration(minTTL, maxTTL) }

// duration reads a whole number of milliseconds between least and most.
func (r *jsonReader) duration(least, most time.Duration) (time.Duration, error) {
	s, err := r.text()
	if err != nil {
		return 0, err
	}
	d, err := time.ParseDuration(string(s))
	if err != nil || d < least || d > most || d%time.Millisecond != 0 {
		return 0, r.wrong(wantTTL, string(s))
	}
	return d, nil
}

// key reads a key with 1 to limit bytes, as text or as base64.
func (r *jsonReader) key(asBase64 bool, limit int) (string, error) {
	k, err := r.bytes(asBase64, int64(limit), "key", errs.KeyTooLong)
	if err == nil && len(k) == 0 {
		err = r.bad("the key is empty")
	}
	return string(k), err
}

// value reads a value of up to limit bytes, which may be part of data. It is never nil.
func (r *jsonReader) value(asBase64 bool, limit int64) ([]byte, error) {
	return r.bytes(asBase64, limit, "value", errs.TooLarge)
}

// bytes reads text or base64. Above the limit, it returns tooLong, with details that use the given noun.
func (r *jsonReader) bytes(asBase64 bool, limit int64, noun string, tooLong error) ([]byte, error) {
	b, err := r.text()
	if err == nil && asBase64 {
		b, err = r.base64(b)
	}
	if err == nil && int64(len(b)) > limit {
		detail := fmt.Sprintf("%s: the %s has %d bytes; the limit is %d", r.place(), noun, len(b), limit)
		return nil, &errs.Error{Err: tooLong, Detail: detail}
	}
	return b, err
}
