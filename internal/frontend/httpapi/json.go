package httpapi

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"

	"pontoon/internal/base/errs"
)

// jsonReader parses a JSON text (RFC 8259) with a known structure. It rejects everything else, and names the place,
// such as `then[2].put.vaule`: unknown and duplicate fields, null, values of another type, invalid UTF-8, unpaired
// surrogates, and data after the text.
//
// The caller requests the values in the order in which they appear. So the nesting is limited by the caller's code, and
// nothing is parsed that is not needed.
//
// Rejected alternatives: encoding/json accepts most of the above, and its token reader allocates memory for each token,
// of which an import can have millions. jsontext.Decoder is as fast as this parser, but its errors name the wrong
// character and not the expected value, and translating them would take as much code as it saves. So only escape
// sequences are left to jsontext.
//
// A jsonReader with only data set is ready for use. After an error, it must not be used any more.
type jsonReader struct {
	data []byte
	pos  int
	path []jsonStep // path to pos; no deeper than the nesting of the caller's code
	line int64      // line number in NDJSON, starting at 1, for errors; 0 for plain JSON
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

// wrong returns the error for a value of the wrong type.
func (r *jsonReader) wrong(want string) error {
	r.peek() // skips white space
	if r.pos == len(r.data) {
		return r.cut()
	}
	end := r.pos
	for end < len(r.data) && end < r.pos+24 && !strings.ContainsRune(" \t\r\n,]}", rune(r.data[end])) {
		end++
	}
	return r.bad("expected " + want + ", not " + errs.Quote(string(r.data[r.pos:max(end, r.pos+1)])))
}

func (r *jsonReader) cut() error { return r.bad("unexpected end of JSON") }

// peek skips white space and returns the next byte without consuming it, or 0 at the end.
func (r *jsonReader) peek() byte {
	for ; r.pos < len(r.data); r.pos++ {
		switch c := r.data[r.pos]; c {
		case ' ', '\t', '\r', '\n':
		default:
			return c
		}
	}
	return 0
}

// take consumes the next byte if it is c.
func (r *jsonReader) take(c byte) bool {
	if r.peek() != c {
		return false
	}
	r.pos++
	return true
}

// end checks that nothing follows the outermost value.
func (r *jsonReader) end() error {
	r.peek() // skips white space
	if len(r.path) == 0 && r.pos < len(r.data) {
		rest := r.data[r.pos:min(len(r.data), r.pos+24)]
		return r.bad("unexpected data after the JSON value: " + errs.Quote(string(rest)))
	}
	return nil
}

// jsonFields are the names of an object's fields, at most 64.
type jsonFields []string

// jsonSeen is the set of fields that an object had.
type jsonSeen struct {
	fields jsonFields
	bits   uint64
}

// count returns how many of the given fields the object had.
func (s jsonSeen) count(names ...string) (n int) {
	for _, name := range names {
		if i := slices.Index(s.fields, name); i >= 0 && s.bits&(1<<i) != 0 {
			n++
		}
	}
	return n
}

// object reads an object. It calls f with the name of each field, and f reads the value.
func (r *jsonReader) object(fields jsonFields, f func(name string) error) (jsonSeen, error) {
	seen := jsonSeen{fields: fields}
	if !r.take('{') {
		return seen, r.wrong("an object")
	}
	if r.take('}') {
		return seen, r.end()
	}
	for {
		if r.peek() != '"' {
			return seen, r.wrong("a field name in double quotes")
		}
		name, err := r.text()
		if err != nil {
			return seen, err
		}
		i := slices.IndexFunc(fields, func(f string) bool { return f == string(name) })
		if i < 0 {
			return seen, r.unknown(name, fields)
		}
		r.path = append(r.path, jsonStep{name: fields[i]})
		if seen.bits&(1<<i) != 0 {
			return seen, r.bad("duplicate field")
		}
		seen.bits |= 1 << i
		if !r.take(':') {
			return seen, r.wrong("a colon")
		}
		if err := f(fields[i]); err != nil {
			return seen, err
		}
		r.path = r.path[:len(r.path)-1]
		switch {
		case r.take(','):
		case r.take('}'):
			return seen, r.end()
		default:
			return seen, r.wrong("a comma or }")
		}
	}
}

// oneOf checks that the object had exactly one of the given fields.
func (r *jsonReader) oneOf(seen jsonSeen, names ...string) error {
	if seen.count(names...) == 1 {
		return nil
	}
	return r.bad("expected exactly one of the fields " + strings.Join(names, ", "))
}

// unknown returns the error for an unknown field, with its whole path unless that is too long.
func (r *jsonReader) unknown(name []byte, fields jsonFields) error {
	known := "; known fields: " + strings.Join(fields, ", ")
	shown := string(name)
	if len(shown) > 64 || strconv.Quote(shown) != `"`+shown+`"` || shown == "" {
		return r.bad("unknown field " + errs.Quote(shown) + known)
	}
	r.path = append(r.path, jsonStep{name: shown})
	return badRequest(r.place() + ": unknown field" + known)
}

// array reads an array. It calls f for each element, and f reads the element.
func (r *jsonReader) array(f func(i int) error) error {
	if !r.take('[') {
		return r.wrong("an array")
	}
	if r.take(']') {
		return nil
	}
	for i := 0; ; i++ {
		r.path = append(r.path, jsonStep{index: i})
		if err := f(i); err != nil {
			return err
		}
		r.path = r.path[:len(r.path)-1]
		switch {
		case r.take(','):
		case r.take(']'):
			return nil
		default:
			return r.wrong("a comma or ]")
		}
	}
}

// text reads a string. The result may be part of data.
func (r *jsonReader) text() ([]byte, error) {
	if !r.take('"') {
		return nil, r.wrong("a string")
	}
	start := r.pos
	escaped := false
	for ; ; r.pos++ {
		if r.pos >= len(r.data) {
			return nil, r.cut()
		}
		c := r.data[r.pos]
		if c == '"' {
			break
		}
		if c < ' ' {
			return nil, r.bad("the string contains an unescaped control character")
		}
		if c == '\\' {
			escaped = true
			r.pos++ // the next character may be a quote
		}
	}
	s := r.data[start:r.pos]
	r.pos++
	if !utf8.Valid(s) {
		return nil, r.bad("the string is not valid UTF-8; send such bytes as base64 in key_b64 or value_b64")
	}
	if !escaped {
		return s, nil
	}
	text, err := jsontext.AppendUnquote(nil, r.data[start-1:r.pos])
	if err != nil { // encoding/json would replace unpaired surrogates, and so change a key
		return nil, r.bad(errors.Unwrap(err).Error())
	}
	return text, nil
}

// base64 decodes a string that was just read (RFC 4648, section 4): padded, without line breaks.
func (r *jsonReader) base64(s []byte) ([]byte, error) {
	b, err := base64.StdEncoding.Strict().AppendDecode([]byte{}, s)
	if err != nil || slices.Contains(s, '\n') || slices.Contains(s, '\r') {
		return nil, r.bad("expected base64 with + and /, padding and no line breaks, not " + errs.Quote(string(s)))
	}
	return b, nil
}

// integer reads a whole number between least and most.
func (r *jsonReader) integer(least, most int64) (int64, error) {
	want := "a whole number from " + strconv.FormatInt(least, 10)
	s := r.number()
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || strconv.FormatInt(n, 10) != s || n < least { // formatting it again detects leading zeros and -0
		return 0, r.wrong(want)
	}
	if n > most {
		return 0, r.wrong(want + " to " + strconv.FormatInt(most, 10))
	}
	r.pos += len(s)
	return n, nil
}

// memberID reads a positive number of up to 64 bits.
func (r *jsonReader) memberID() (uint64, error) {
	s := r.number()
	id, err := strconv.ParseUint(s, 10, 64)
	if err != nil || s[0] == '0' {
		return 0, r.wrong("a member ID, which is a whole number from 1")
	}
	r.pos += len(s)
	return id, nil
}

// number returns the next number without consuming it.
func (r *jsonReader) number() string {
	r.peek()
	end := r.pos
	for end < len(r.data) && strings.IndexByte("+-.eE0123456789", r.data[end]) >= 0 {
		end++
	}
	return string(r.data[r.pos:end])
}

func (r *jsonReader) boolean() (bool, error) {
	r.peek()
	for _, word := range [...]string{"true", "false"} {
		if end := r.pos + len(word); end <= len(r.data) && string(r.data[r.pos:end]) == word {
			r.pos = end
			return word == "true", nil
		}
	}
	return false, r.wrong("true or false")
}

// lease reads the ID of a lease. It is a string, because programs that parse numbers as floating point would lose
// digits.
func (r *jsonReader) lease() (int64, error) {
	const want = `a lease ID as a string of decimal digits, such as "7"`
	if r.peek() != '"' {
		return 0, r.wrong(want)
	}
	s, err := r.text()
	if err != nil {
		return 0, err
	}
	id, ok := parseLeaseID(string(s))
	if !ok {
		return 0, r.bad("expected " + want + ", not " + errs.Quote(string(s)))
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
		return 0, r.bad("expected " + wantTTL + ", not " + errs.Quote(string(s)))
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
		return nil, &httpError{err: tooLong, detail: fmt.Sprintf("%s: the %s has %d bytes; the limit is %d", r.place(), noun, len(b), limit)}
	}
	return b, err
}
