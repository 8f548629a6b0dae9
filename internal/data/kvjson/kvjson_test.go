package kvjson

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/strictjson"
)

func TestJSONErrorPositions(t *testing.T) {
	read := func(r *Reader) error {
		_, err := r.Object(strictjson.Fields{"list", "n", "s", "b", "raw", "ttl", "lease"}, func(name string) (err error) {
			switch name {
			case "list":
				err = r.Array(func(int) error {
					_, err := r.Object(strictjson.Fields{"key"}, func(string) error {
						_, err := r.Key(false, 8)
						return err
					})
					return err
				})
			case "n":
				_, err = r.Integer(1, 10)
			case "s":
				_, err = r.Value(false, 8)
			case "b":
				_, err = r.Bool()
			case "raw":
				_, err = r.Value(true, 1<<30)
			case "ttl":
				_, err = r.TTL()
			case "lease":
				_, err = r.Lease()
			}
			return err
		})
		return err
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
		err := read(NewReader([]byte(body)))
		switch {
		case want == "" && err != nil:
			t.Errorf("%s: %v", body, err)
		case want != "" && (err == nil || !strings.HasPrefix(err.Error(), want)):
			t.Errorf("%s: %v, want %s", body, err, want)
		}
	}
	// The limits are those of keys in paths, and so are the codes.
	if err := read(NewReader([]byte(`{"list":[{"key":"123456789"}]}`))); !errors.Is(err, errs.KeyTooLong) {
		t.Error(err)
	}
	if err := read(NewReader([]byte(`{"s":"123456789"}`))); !errors.Is(err, errs.TooLarge) {
		t.Error(err)
	}
}

func TestJSONTextsAndBytes(t *testing.T) {
	every := make([]byte, 256)
	for i := range every {
		every[i] = byte(i)
	}
	r := NewReader([]byte(`"` + base64.StdEncoding.EncodeToString(every) + `"`))
	if got, err := r.Value(true, 1<<30); err != nil || !bytes.Equal(got, every) {
		t.Errorf("the base64 value is read as %q with error %v, want all 256 bytes in order", got, err)
	}
	for _, text := range []string{"", "plain", "é\u2028😀", "\x00\x1f\x7f\"\\/\b\f\n\r\t", strings.Repeat("x\n", 1000)} {
		for _, encoded := range []string{jsonText(text), string(appendASCII(text))} {
			r := NewReader([]byte(`{"value":` + encoded + `}`))
			var got []byte
			_, err := r.Object(strictjson.Fields{"value"}, func(string) (err error) {
				got, err = r.Value(false, 1<<20)
				return err
			})
			if err != nil || string(got) != text || got == nil {
				t.Errorf("the value %s is read as %q (nil: %v) with error %v, want %q",
					encoded, got, got == nil, err, text)
			}
		}
	}
	r = NewReader([]byte(`"366h"`))
	if d, err := r.TTL(); err != nil || d != 366*time.Hour {
		t.Errorf("the TTL is read as %v with error %v, want 366h", d, err)
	}
	r = NewReader([]byte(`"9223372036854775807"`))
	if id, err := r.Lease(); err != nil || id != math.MaxInt64 {
		t.Errorf("the largest lease ID is read as %d with error %v, want %d", id, err, int64(math.MaxInt64))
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

func jsonText(v any) string {
	b, _ := json.Marshal(v)
	return string(b)
}

// The limit applies to the decoded value, even if values are skipped.
func TestLimitOfSkippedValue(t *testing.T) {
	for text, want := range map[string]error{`"a"`: nil, `"\n\n\n\n"`: nil, `"abcde"`: errs.TooLarge} {
		r := NewReader([]byte(text))
		r.SkipValues = true
		if _, err := r.Value(false, 4); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", text, err, want)
		}
	}
}
