package httpapi

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

func testCursors() []listCursor {
	return []listCursor{
		{revision: 1, last: "k"},
		{revision: 1<<63 - 1, query: [8]byte{1, 2, 3, 4, 5, 6, 7, 8}, last: "\x00\xff"},
		{revision: 42, query: queryHash(&kv.Query{Delimiter: "/"}), last: "dir/", lastIsPrefix: true},
		{revision: 7, last: strings.Repeat("k", 4096)},
	}
}

func TestCursorRoundTrip(t *testing.T) {
	for _, k := range testCursors() {
		text := k.encode()
		if got, wrong := decodeCursor(text); wrong != "" || got != k {
			t.Errorf("decodeCursor(%q) = %+v, %q; want %+v", text, got, wrong, k)
		}
		if limit := 4 * testLimits().MaxKeyBytes; len(text) > limit {
			t.Errorf("a cursor of %d bytes; the limit of after= is %d", len(text), limit)
		}
	}
}

// Every truncated cursor, and every one with a flipped bit in its text, is detected.
func TestCursorDamage(t *testing.T) {
	for _, k := range testCursors()[:3] {
		text := k.encode()
		for i := range len(text) {
			if _, wrong := decodeCursor(text[:i]); wrong == "" {
				t.Errorf("%q, truncated to %d bytes: accepted", text, i)
			}
			for bit := range 8 {
				damaged := []byte(text)
				damaged[i] ^= 1 << bit
				if _, wrong := decodeCursor(string(damaged)); wrong == "" {
					t.Errorf("%q with flipped bit %d in byte %d: accepted", text, bit, i)
				}
			}
		}
		for _, other := range []string{text + "A", text + "=", text + "\n", text[:5] + "\r\n" + text[5:], " " + text, ""} {
			if _, wrong := decodeCursor(other); wrong == "" {
				t.Errorf("%q: accepted", other)
			}
		}
	}
}

// These cursors have a valid checksum, but only a faulty server would create them.
func TestCursorRules(t *testing.T) {
	for _, k := range []listCursor{{revision: 0, last: "k"}, {revision: -1, last: "k"}, {revision: 1}} {
		if _, wrong := decodeCursor(k.encode()); wrong == "" {
			t.Errorf("%+v: accepted", k)
		}
	}
}

func TestWalkHash(t *testing.T) {
	queries := []kv.Query{
		{}, {Span: record.Span{Start: "a"}}, {Span: record.Span{End: "a"}}, {Prefix: "a"}, {Delimiter: "a"}, {Reverse: true},
		{KeysOnly: true},
		{Span: record.Span{Start: "ab", End: "c"}}, {Span: record.Span{Start: "a", End: "bc"}}, {Reverse: true, KeysOnly: true},
	}
	seen := map[[8]byte]int{}
	for i := range queries {
		h := queryHash(&queries[i])
		if j, known := seen[h]; known {
			t.Errorf("queries %+v and %+v have the same hash", queries[i], queries[j])
		}
		seen[h] = i
		queries[i].Limit, queries[i].MaxBytes, queries[i].After, queries[i].AfterIsPrefix = 9, 9, "x", true
		if queryHash(&queries[i]) != h {
			t.Errorf("%+v: the position or the page size changes the hash", queries[i])
		}
	}
}

// A field that queryHash leaves out would let a cursor continue a different query.
func TestQueryHashCoversAllFields(t *testing.T) {
	mayChange := []string{"After", "AfterIsPrefix", "Limit", "MaxBytes"} // from page to page
	var q kv.Query
	empty := queryHash(&q)
	var check func(reflect.Value)
	check = func(parent reflect.Value) {
		for field, value := range parent.Fields() {
			switch {
			case slices.Contains(mayChange, field.Name):
				continue
			case value.Kind() == reflect.Struct:
				check(value)
				continue
			case value.Kind() == reflect.String:
				value.SetString("a")
			case value.Kind() == reflect.Bool:
				value.SetBool(true)
			case value.CanInt():
				value.SetInt(1)
			default:
				t.Fatalf("cannot set the field %s of type %s; add it to queryHash and to this test", field.Name, field.Type)
			}
			if queryHash(&q) == empty {
				t.Errorf("the field %s does not change the hash; add it to queryHash", field.Name)
			}
			value.SetZero()
		}
	}
	check(reflect.ValueOf(&q).Elem())
}

func FuzzCursor(f *testing.F) {
	for _, k := range testCursors()[:3] {
		f.Add(k.encode())
	}
	f.Add("")
	f.Add("AQ")
	f.Fuzz(func(t *testing.T, text string) {
		k, wrong := decodeCursor(text)
		if wrong == "" && k.encode() != text {
			t.Errorf("%q decodes to %+v, which is %q", text, k, k.encode())
		}
	})
}
