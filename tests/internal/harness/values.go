package harness

import (
	"net/http"
	"strings"
	"testing"
)

// Value is a value that clients tend to alter by accident.
type Value struct {
	Name  string // valid as a key and as a file name
	Bytes string
}

// AwkwardValues must come back unchanged, no matter how they were written to the store.
var AwkwardValues = []Value{
	{"empty", ""},
	{"non-ascii", "\ufeff£10 in Zürich 🚣\u2028\ufffd"},
	{"invalid-utf8", "Z\xfcrich\xff"},
	{"nul", "a\x00b"},
	{"crlf", "one\r\ntwo\r\n"},
	{"line-breaks", "\none\n\n"},
	{"special-characters", `@file %41+ $HOME \n "<b>&'`},
	{"compact-json", `{"pool":10,"hosts":["a b"]}`},
	{"formatted-json", "{ \"pool\" : 1.0e1,\n\t\"city\": \"Z\\u00fcrich\" }\n"},
	{"long-number", `{"id": 12345678901234567890123}`},
	{"large", strings.Repeat(strings.Repeat("0123456789", 102)+"€\n", 1024)}, // 1 MiB, the default limit
}

// FitsArgument reports whether the operating system can pass the value as an argument to a program.
func (v Value) FitsArgument() bool {
	return len(v.Bytes) < 128<<10 && !strings.Contains(v.Bytes, "\x00")
}

// Check fails the test unless got is the value. way says where got comes from.
func (v Value) Check(t testing.TB, way, got string) {
	t.Helper()
	if got != v.Bytes {
		t.Errorf("%s, %s: got %.60q (%d bytes), want %.60q (%d bytes)", v.Name, way, got, len(got), v.Bytes, len(v.Bytes))
	}
}

// WantValue checks that the key prefix+v.Name has the value.
func (p *Process) WantValue(prefix string, v Value) {
	p.T.Helper()
	v.Check(p.T, "stored under "+prefix, p.Want(http.StatusOK, http.MethodGet, "/v1/kv/"+prefix+v.Name, "").Body)
}
