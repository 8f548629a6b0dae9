package strictjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"math"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"pontoon/internal/base/errs"
)

// anyJSON reads a value of any type, which only tests need. Objects may have the fields a and b.
func (r *Reader) anyJSON(depth int) (v any, err error) {
	if depth > 100 {
		return nil, r.Invalid("too deep for this test")
	}
	switch c := r.decoder.PeekKind(); {
	case c == '{':
		object := map[string]any{}
		_, err = r.Object(Fields{"a", "b"}, func(name string) (err error) {
			object[name], err = r.anyJSON(depth + 1)
			return err
		})
		return object, err
	case c == '[':
		array := []any{}
		err = r.Array(func(int) error {
			element, err := r.anyJSON(depth + 1)
			array = append(array, element)
			return err
		})
		return array, err
	case c == '"':
		s, err := r.Text()
		return string(s), err
	case c == 't' || c == 'f':
		return r.Bool()
	}
	n, err := r.Integer(math.MinInt64, math.MaxInt64)
	return json.Number(strconv.FormatInt(n, 10)), err
}

// encoding/json accepts everything that Reader accepts, and reads the same values. If Reader rejects valid
// JSON, it is for one of the reasons in the package comment.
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
		var r Reader
		r.Reset(data, 0)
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

// Strings with escape sequences share memory that the next text reuses, unless it is large.
func TestMemoryOfTexts(t *testing.T) {
	var r Reader
	var texts [][]byte
	read := func(data []byte) {
		texts = texts[:0]
		r.Reset(data, 0)
		err := r.Array(func(int) error {
			text, err := r.Text()
			texts = append(texts, text)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	read([]byte(`["\n` + strings.Repeat("x", 2*maxReused) + `"]`))
	read([]byte(`["\n` + strings.Repeat("x", 100) + `"]`))
	if cap(r.texts) > maxReused {
		t.Errorf("the reader keeps %d bytes", cap(r.texts))
	}

	short := []byte(`["a\n","b\n"]`)
	if n := testing.AllocsPerRun(10, func() { read(short) }); n > 0 {
		t.Errorf("a text needs %v allocations, want 0", n)
	}
	if first := append(texts[0], '!'); string(first) != "a\n!" || string(texts[1]) != "b\n" {
		t.Errorf("the strings are %q and %q", first, texts[1])
	}
}
