package httpapi

import (
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

func inUTF16(t *testing.T, mark unicode.BOMPolicy, text string) string {
	t.Helper()
	encoded, err := unicode.UTF16(unicode.LittleEndian, mark).NewEncoder().String(text)
	if err != nil {
		t.Fatal(err)
	}
	return encoded
}

func putTxn(value string) string {
	return `{"then":[{"put":{"key":"k","value":"` + value + `"}}]}` + "\r\n"
}

func TestBodiesFromWindows(t *testing.T) {
	for name, save := range map[string]func(string) string{
		"UTF-8 with a mark": func(text string) string { return "\ufeff" + text },
		"UTF-16":            func(text string) string { return inUTF16(t, unicode.UseBOM, text) },
	} {
		h, _ := newReferenceAPI(t, testLimits())
		if a := ask(t, h, "POST", "/v1/txn", save(putTxn("Zürich"))); a.Status != 200 {
			t.Errorf("a transaction in %s returns %d %s, want 200", name, a.Status, a.Body)
		}
		if a := ask(t, h, "GET", "/v1/kv/k", ""); a.Body != "Zürich" {
			t.Errorf("a transaction in %s stores %q, want Zürich", name, a.Body)
		}
		if a := ask(t, h, "POST", "/v1/leases", save(`{"ttl":"10s"}`)); a.Status != 201 {
			t.Errorf("a lease in %s returns %d %s, want 201", name, a.Status, a.Body)
		}
		ask(t, h, "PUT", "/v1/kv/k", save("v"))
		if a := ask(t, h, "GET", "/v1/kv/k", ""); a.Body != save("v") {
			t.Errorf("a value in %s is stored as %q, want it unchanged", name, a.Body)
		}
	}
}

func TestUnreadableBodies(t *testing.T) {
	limits := testLimits()
	limits.MaxTxnBytes = 1000
	h, _ := newReferenceAPI(t, limits)
	for _, x := range []struct{ name, body, want string }{
		{"UTF-16 without a mark", inUTF16(t, unicode.IgnoreBOM, putTxn("v")), "UTF-16"},
		{"half of a surrogate pair", strings.Replace(inUTF16(t, unicode.UseBOM, putTxn("v?")), "?\x00", "\x3d\xd8", 1), "not valid UTF-16"},
		{"Windows-1252", putTxn("Z\xfcrich"), "not valid UTF-8"},
		{"Windows-1252 after a mark", "\ufeff" + putTxn("Z\xfcrich"), "not valid UTF-8"},
		{"UTF-16 that is too long in UTF-8", inUTF16(t, unicode.UseBOM, putTxn(strings.Repeat("東", 400))), "exceeds the limit"},
	} {
		if a := ask(t, h, "POST", "/v1/txn", x.body); a.Status/100 != 4 || !strings.Contains(a.Body, x.want) {
			t.Errorf("%s returns %d %s, want an error with %q", x.name, a.Status, a.Body, x.want)
		}
	}
}
