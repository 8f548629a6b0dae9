package httpapi

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"net/http/httptest"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// anyJSON reads a value of any type, which only tests need. Objects may have the fields a and b.
func (r *jsonReader) anyJSON(depth int) (v any, err error) {
	if depth > 100 {
		return nil, r.bad("too deep for this test")
	}
	switch c := r.decoder.PeekKind(); {
	case c == '{':
		object := map[string]any{}
		_, err = r.object(jsonFields{"a", "b"}, func(name string) (err error) {
			object[name], err = r.anyJSON(depth + 1)
			return err
		})
		return object, err
	case c == '[':
		array := []any{}
		err = r.array(func(int) error {
			element, err := r.anyJSON(depth + 1)
			array = append(array, element)
			return err
		})
		return array, err
	case c == '"':
		s, err := r.text()
		return string(s), err
	case c == 't' || c == 'f':
		return r.boolean()
	}
	n, err := r.integer(math.MinInt64, math.MaxInt64)
	return json.Number(jsonText(n)), err
}

func jsonText(v any) string {
	b, _ := json.Marshal(v)
	return string(b)
}

// encoding/json accepts everything that jsonReader accepts, and reads the same values. If jsonReader rejects valid
// JSON, it is for one of the reasons in its comment.
func FuzzJSONReader(f *testing.F) {
	for _, s := range []string{
		`{}`, `[]`, `""`, `0`, `-1`, `true`, `{"a":1,"b":[true,false,"x"]}`, ` { "a" : [ ] } `,
		`"\u00e9\ud83d\ude00\n\"\\\/"`, `"\ud83d"`, `"\ud83dx"`, `"\ude00\ud83d"`, `"\u12"`, `"\x"`,
		`{"a":1,"a":2}`, `{"c":1}`, `{"\u0061":1}`, `{"a":null}`, `null`, `1.5`, `1e3`, `01`, `-0`, `-`,
		`9223372036854775808`, `-9223372036854775808`,
		`[1,]`, `{"a":1,}`, `[1 2]`, `{"a" 1}`, `{a:1}`, `"`, `"a`, `[`, `{`, `{"a"`, `{"a":`, `tru`, `truex`, "\"\xff\"",
		"\"\x00\"", "\x00", "[]\x00", "\"\\u0041\xff\"", `[]]`, "\ufeff[]", `"` + strings.Repeat("é", 40) + `"`,
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		r := newJSONReader(data)
		got, err := r.anyJSON(0)
		if err == nil {
			err = r.end()
		}
		dec := json.NewDecoder(bytes.NewReader(data))
		dec.UseNumber()
		var want any
		valid := json.Valid(data) && utf8.Valid(data) && dec.Decode(&want) == nil
		switch {
		case err == nil && !valid:
			t.Fatalf("%q is not JSON, but was read as %#v", data, got)
		case err == nil && !reflect.DeepEqual(got, want):
			t.Fatalf("%q: %#v, want %#v", data, got, want)
		case err != nil && !errors.Is(err, errs.BadRequest):
			t.Fatalf("%q: %v does not wrap BadRequest", data, err)
		case err != nil && (!utf8.ValidString(err.Error()) || len(err.Error()) > 2000):
			t.Fatalf("%q: the error cannot be shown: %q", data, err)
		case err != nil && valid && !mayRefuse(err.Error()):
			t.Fatalf("%q is valid, but was rejected: %v", data, err)
		}
	})
}

func mayRefuse(text string) bool {
	for _, reason := range []string{"unknown field", "duplicate field", "whole number", "surrogate pair", "too deep"} {
		if strings.Contains(text, reason) {
			return true
		}
	}
	return false
}

func TestJSONErrorPositions(t *testing.T) {
	read := func(r *jsonReader) error {
		_, err := r.object(jsonFields{"list", "n", "s", "b", "raw", "ttl", "lease"}, func(name string) (err error) {
			switch name {
			case "list":
				err = r.array(func(int) error {
					_, err := r.object(jsonFields{"key"}, func(string) error { _, err := r.key(false, 8); return err })
					return err
				})
			case "n":
				_, err = r.integer(1, 10)
			case "s":
				_, err = r.value(false, 8)
			case "b":
				_, err = r.boolean()
			case "raw":
				_, err = r.value(true, 1<<30)
			case "ttl":
				_, err = r.ttl()
			case "lease":
				_, err = r.lease()
			}
			return err
		})
		if err != nil {
			return err
		}
		return r.end()
	}
	for body, want := range map[string]string{
		``: "the body: unexpected end of JSON", ` `: "the body: unexpected end of JSON",
		`[]`: `the body: expected an object, not an array`, `null`: `the body: expected an object, not null`,
		`{"list":[{"key":"a"},{"kee":1}]}`:      "list[1].kee: unknown field; known fields: key",
		`{"list":[{"key":"a"},{"a b\n":1}]}`:    `list[1]: unknown field "a b\n"; known fields: key`,
		`{"Key":1}`:                             "Key: unknown field",
		`{"":1}`:                                `the body: unknown field ""`,
		`{"list":[{"key":"a","key":"a"}]}`:      "list[0].key: duplicate field",
		`{"n":1,"\u006e":2}`:                    "n: duplicate field",
		`{"list":[{"key":null}]}`:               `list[0].key: expected a string, not null`,
		`{"list":[{"key":""}]}`:                 "list[0].key: the key is empty",
		`{"list":[{"key":"123456789"}]}`:        "list[0].key: the key has 9 bytes; the limit is 8",
		`{"list":[{"key":"a"}`:                  "list[1]: unexpected end of JSON",
		`{"list":[{"key":"a"},]}`:               `list[1]: invalid character ',' at start of value`,
		`{"list":{}}`:                           `list: expected an array, not an object`,
		`{"s":17}`:                              `s: expected a string, not a number`,
		`{"s":"123456789"}`:                     "s: the value has 9 bytes; the limit is 8",
		"{\"s\":\"\xff\"}":                      "s: the string is not valid UTF-8",
		"{\"s\":\"\\n\xff\"}":                   "s: the string is not valid UTF-8",
		"{\"s\":\"a\nb\"}":                      `s: invalid character '\n' in string`,
		"{\"s\":\"\\ta\nb\"}":                   `s: invalid character '\n' in string`,
		`{"s":"\ud800"}`:                        "s: invalid surrogate pair",
		`{"s":"\ud800\n"}`:                      "s: invalid surrogate pair",
		`{"s":"\udc00\ud800"}`:                  "s: invalid surrogate pair",
		`{"s":"\a"}`:                            "s: invalid escape sequence `\\a`",
		`{"s":"a`:                               "s: unexpected end of JSON",
		`{"n":0}`:                               `n: expected a whole number from 1, not "0"`,
		`{"n":11}`:                              `n: expected a whole number from 1 to 10, not "11"`,
		`{"n":1.0}`:                             `n: expected a whole number from 1, not "1.0"`,
		`{"n":"1"}`:                             "n: expected a whole number",
		`{"n":-0}`:                              "n: expected a whole number",
		`{"n":01}`:                              "n: expected a whole number",
		`{"n":99999999999999999999999999999}`:   "n: expected a whole number",
		`{"b":"true"}`:                          "b: expected true or false",
		`{"b":1}`:                               "b: expected true or false",
		`{"raw":"a"}`:                           "raw: expected base64",
		`{"raw":"YQ"}`:                          "raw: expected base64",
		`{"raw":"YR=="}`:                        "raw: expected base64",
		`{"raw":"Y\nQ=="}`:                      "raw: expected base64",
		`{"raw":"_w=="}`:                        "raw: expected base64",
		`{"ttl":"999ms"}`:                       "ttl: expected a duration",
		`{"ttl":"8760h1ms"}`:                    "ttl: expected a duration",
		`{"ttl":"1.005s"}`:                      "",
		`{"ttl":"1.00005s"}`:                    "ttl: expected a duration",
		`{"ttl":30}`:                            `ttl: expected a string, not a number`,
		`{"lease":7}`:                           "lease: expected a lease ID as a string",
		`{"lease":"07"}`:                        "lease: expected a lease ID as a string",
		`{"lease":"9223372036854775808"}`:       "lease: expected a lease ID as a string",
		`{"n":1} x`:                             `the body: unexpected data after the JSON value: "x"`,
		`{"n":1}{}`:                             "the body: unexpected data after",
		"{}\x00":                                "the body: unexpected data after",
		`{"n":1,"s":"a","b":true,"raw":"/w=="}`: "",
		"{\"n\"\t:\r\n1}\n":                     "",
		`{"n" 1}`:                               `n: invalid character '1' after object name (expecting ':')`,
		`{"n":1 "s":"a"}`:                       `the body: invalid character '"' after object value (expecting ',' or '}')`,
		`{n:1}`:                                 `the body: invalid character ':' in literal null`,
		`{` + strings.Repeat("x", 100):          `the body: invalid character 'x' at start of value`,
	} {
		err := read(newJSONReader([]byte(body)))
		switch {
		case want == "" && err != nil:
			t.Errorf("%s: %v", body, err)
		case want != "" && (err == nil || !strings.HasPrefix(err.Error(), want)):
			t.Errorf("%s: %v, want %s", body, err, want)
		}
	}
	// The limits are those of keys in paths, and so are the codes.
	if err := read(newJSONReader([]byte(`{"list":[{"key":"123456789"}]}`))); !errors.Is(err, errs.KeyTooLong) {
		t.Error(err)
	}
	if err := read(newJSONReader([]byte(`{"s":"123456789"}`))); !errors.Is(err, errs.TooLarge) {
		t.Error(err)
	}
}

// Only the body counts toward the memory limit, so rejecting it must not take much more memory.
func TestHostileJSONNeedsLittleMemory(t *testing.T) {
	const size = 1 << 20
	limits := testLimits()
	limits.MaxValueBytes = 100
	long := strings.Repeat("7", size)
	for name, body := range map[string]string{
		"nested arrays":       `{"then":` + strings.Repeat("[", size),
		"nested objects":      `{"then":[{"put":{"value":` + strings.Repeat(`{"a":`, size/5),
		"duplicate fields":    `{` + strings.Repeat(`"then":[],`, size/10),
		"a long name":         `{"` + long + `":1}`,
		"a long value":        `{"then":[{"put":{"value":"` + long + `"}}]}`,
		"a long number":       `{"if":[{"version":` + long + `}]}`,
		"a misplaced string":  `{"then":"` + long + `"}`,
		"an unclosed string":  `{"then":[{"put":{"value":"` + long,
		"white space":         `{"then"` + strings.Repeat(" ", size),
		"data after the text": `{}"` + long + `"`,
	} {
		data := []byte(body)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := decodeTxn(data, &limits)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; err == nil || allocated > size/4 {
			t.Errorf("%s: %d bytes allocated for a body of %d; error %v", name, allocated, len(data), err)
		}
	}
}

func TestJSONTextsAndBytes(t *testing.T) {
	every := make([]byte, 256)
	for i := range every {
		every[i] = byte(i)
	}
	r := newJSONReader([]byte(`"` + base64.StdEncoding.EncodeToString(every) + `"`))
	if got, err := r.value(true, 1<<30); err != nil || !bytes.Equal(got, every) {
		t.Errorf("%q, %v", got, err)
	}
	for _, text := range []string{"", "plain", "é\u2028😀", "\x00\x1f\x7f\"\\/\b\f\n\r\t", strings.Repeat("x\n", 1000)} {
		for _, encoded := range []string{jsonText(text), string(appendASCII(text))} {
			r := newJSONReader([]byte(encoded))
			if got, err := r.value(false, 1<<20); err != nil || string(got) != text || got == nil || r.end() != nil {
				t.Errorf("%s: %q, %v", encoded, got, err)
			}
		}
	}
	r = newJSONReader([]byte(`"366h"`))
	if d, err := r.ttl(); err != nil || d != 366*time.Hour {
		t.Errorf("%v, %v", d, err)
	}
	r = newJSONReader([]byte(`"9223372036854775807"`))
	if id, err := r.lease(); err != nil || id != math.MaxInt64 {
		t.Errorf("%v, %v", id, err)
	}
}

// appendASCII appends a JSON string with every character escaped.
func appendASCII(s string) []byte {
	b := []byte{'"'}
	for _, c := range s {
		if c > 0xffff {
			c -= 0x10000
			b = append(b, jsonEscape(0xd800+c>>10)...)
			c = 0xdc00 + c&0x3ff
		}
		b = append(b, jsonEscape(c)...)
	}
	return append(b, '"')
}

func jsonEscape(c rune) string {
	const digits = "0123456789aBcDeF"
	return `\u` + string([]byte{digits[c>>12&15], digits[c>>8&15], digits[c>>4&15], digits[c&15]})
}

// pieceWriter receives a response and records its largest write.
type pieceWriter struct {
	h       http.Header
	largest int
	body    bytes.Buffer
	cancel  func() // ends a watch when the response is complete; nil for other calls
}

func (w *pieceWriter) Header() http.Header { return w.h }
func (w *pieceWriter) WriteHeader(int)     {}
func (w *pieceWriter) Write(p []byte) (int, error) {
	w.largest = max(w.largest, len(p))
	return w.body.Write(p)
}
func (w *pieceWriter) FlushError() error {
	if w.cancel != nil && w.body.Len() > 0 {
		w.cancel()
	}
	return nil
}

// While a slow client reads a large value, only one piece of its text is in memory. Together, the pieces are the same
// text as if it had been encoded at once.
func TestLargeResponsesAreWrittenInParts(t *testing.T) {
	for _, unit := range []string{"\x00", "x", "\xff", "\"", "ü", "日本", "a\nb"} {
		h, b := newReferenceAPI(t, testLimits())
		e := kv.Entry{Key: "k", Value: []byte(strings.Repeat(unit, (1<<18)/len(unit))), CreateRevision: 1, ModRevision: 1, Version: 1}
		b.do(put("k", string(e.Value)))
		entry := apiEntry(&e)
		for _, row := range []struct{ method, target, accept, body string }{
			{"GET", "/v1/kv/k", "application/json", ""},
			{"GET", "/v1/kv", "", ""},
			{"GET", "/v1/kv", "application/x-ndjson", ""},
			{"GET", "/v1/kv/k?history=1", "", ""},
			{"POST", "/v1/txn", "", `{"then":[{"get":{"key":"k"}}]}`},
			{"GET", "/v1/watch?initial=true", "", ""},
			{"GET", "/v1/watch?from=1", "", ""},
		} {
			ctx, cancel := context.WithCancel(t.Context())
			r := httptest.NewRequestWithContext(ctx, row.method, row.target, strings.NewReader(row.body))
			r.Header.Set("Accept", row.accept)
			w := &pieceWriter{h: http.Header{}}
			if strings.Contains(row.target, "watch") {
				w.cancel = cancel
			}
			h.ServeHTTP(w, r)
			cancel()
			if text := entry.AppendJSON(nil); !bytes.Contains(w.body.Bytes(), text) {
				t.Errorf("%s of %q has %d bytes, which do not encode the entry: %.60q",
					row.target, unit, w.body.Len(), w.body.Bytes())
			}
			if w.largest > maxPooledBuffer {
				t.Errorf("%s of %q: a piece of %d bytes", row.target, unit, w.largest)
			}
		}
	}
}
