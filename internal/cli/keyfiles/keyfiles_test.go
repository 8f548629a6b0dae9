package keyfiles

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pontoon/api"
)

// keysOf returns KEY=VALUE for the keys under p/, in order, or the error.
func keysOf(s Source, err error) string {
	var pairs []string
	if err == nil {
		_, err = s.under("p/", func(e *api.Entry) error {
			pairs = append(pairs, e.Key+"="+string(e.Value))
			return nil
		})
	}
	if err != nil {
		return "error: " + err.Error()
	}
	slices.Sort(pairs)
	return strings.Join(pairs, " ")
}

func TestFormats(t *testing.T) {
	const (
		consul = "[\n\t{\n\t\t\"key\": \"p/a\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"MQ==\"\n\t}\n]\n"
		etcd   = `{"header":{"cluster_id":14841639068965178418},"kvs":[{"key":"cC9h","value":"MQ=="},{"key":"cC9i"},` +
			`{"key":"cC9j","value":"MQ==","lease":7587883208442154757}],"count":3}` + "\n"
		export = `{"key":"p/a","value":"1"}` + "\n" + `{"key":"p/b","value":"1","ttl":"1m"}` + "\n"
	)
	for text, want := range map[string]string{
		consul: "^p/a=1$",
		etcd:   "^p/a=1 p/b=$",
		export + `{"end":true,"items":2,"revision":3}`:                                              "^p/a=1$",
		`[{"Key":"p/a","Flags":0,"Value":null},{"Key":"p/b","Flags":0,"Value":"","Session":"9"}]`:   "^p/a=$",
		`{"header":{"revision":"3"},"kvs":[{"key":"cC9h","value":"MQ==","lease":"0"}],"count":"1"}`: "^p/a=1$",

		"":                     "is empty",
		"port: 80":             "not an export",
		`{"port": 80}`:         "not an export",
		"[]":                   "no key",
		`["p/a"]`:              "not the output of consul",
		`[{"key":"p/a"}]`:      "needs a key, flags, and a value",
		export:                 "without its `end` line",
		consul[:len(consul)-2]: "incomplete",
		consul + consul:        "more data",
		etcd[:len(etcd)-2]:     "incomplete",
		etcd + etcd:            "more data",

		`[{"key":"p/","flags":0,"value":""}]`:                      "no key",
		`[{"key":"a","flags":0,"value":""}]`:                       "pontoon restore",
		`[{"key":"p/a","value":"8080"}]`:                           "needs a key, flags,",
		`[{"key":"cC9h","version":1,"value":"MQ=="}]`:              "needs a key, flags,",
		`[{"key":"p/a","flags":0}]`:                                "and a value",
		`{"kvs":[{"key":"cC9h","value":"MQ=="}],"count":"2"}`:      "--limit",
		`[{"key":"q/a","flags":0,"value":""}]`:                     `only keys such as "q/a"`,
		`{"key":"p/a","value_b64":"secret!"}` + "\n":               "expected base64 .* line breaks$",
		`[{"key":"p/a","flags":0,"value":"on!"}]`:                  "base64",
		"[{\"key\":\"p/\xff\",\"value\":\"\"}]":                    "UTF-8",
		`{"header":{},"kvs":[{"key":"cC9h"}],"count":1}`:           "--keys-only",
		`{"kvs":[{"key":"cC9h","value":"MQ=="}],"more":true}`:      "--limit",
		strings.Replace(etcd, `"count":3`, `"count":4`, 1):         "--limit",
		`{"key":"p/a","delete":true,"replaces":2}` + "\n" + export: "deletes a key",
	} {
		for _, text := range []string{text, "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n")} {
			if got := keysOf(FromFile(strings.NewReader(text))); !regexp.MustCompile(want).MatchString(got) {
				t.Errorf("%q: got %q, want %q", text, got, want)
			}
		}
	}
}

func TestLossesOfConsul(t *testing.T) {
	s, err := FromFile(strings.NewReader(`[
		{"key":"old/","flags":0,"value":""},
		{"key":"old/a","flags":42,"value":"MQ==","namespace":"default"},
		{"key":"old/b","flags":0,"value":"Mg==","namespace":"team"},
		{"key":"old/lock","flags":3304740253564472344,"value":""},
		{"key":"old/rounded","flags":3304740253564472300,"value":""},
		{"key":"old/semaphore","flags":16210313421097356768,"value":""},
		{"key":"other/a","flags":42,"value":""}]`))
	must(t, err)
	s.Notes = &Notes{}
	if got, want := keysOf(s.Renamed("old/", "p/"), nil), "p/= p/a=1 p/b=2"; got != want {
		t.Errorf("the keys are %q, want %q", got, want)
	}
	want := []string{
		`left out 1 folder of Consul, such as "old/"`,
		`dropped Consul's flags of 1 key, such as "old/a"`,
		`merged 1 key from Consul's other namespaces or partitions with the default one, such as "old/b"`,
		`left out 3 keys with a lease, a session or a lock, such as "old/lock"`,
	}
	if got := s.Notes.Lines(); !slices.Equal(got, want) {
		t.Errorf("the notes are %q, want %q", got, want)
	}
}

// The values of Consul and etcd are in base64, so a shell cannot have changed them.
func TestUTF16(t *testing.T) {
	for text, want := range map[string]string{
		`[{"key":"p/a","flags":0,"value":"MQ=="}]`:                                 "p/a=1",
		`{"kvs":[{"key":"cC9h","value":"MQ=="}]}`:                                  "p/a=1",
		`{"key":"p/a","value":"1"}` + "\n" + `{"end":true,"items":1,"revision":3}`: "is in UTF-16",
	} {
		saved := "\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00"
		if got := keysOf(FromFile(strings.NewReader(saved))); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

type endless struct{}

func (endless) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = 'A'
	}
	return len(p), nil
}

func TestEndlessValue(t *testing.T) {
	for _, start := range []string{`[{"key":"p/a","value":"`, `{"key":"p/a","value":"`} {
		got := keysOf(FromFile(io.MultiReader(strings.NewReader(start), endless{})))
		if !strings.Contains(got, errEntryTooLarge.Error()) {
			t.Errorf("%s…: got %q, want %q", start, got, errEntryTooLarge)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func sourceOf(keys ...string) Source {
	return Source{each: func(visit visitor, _ noter) (int64, error) {
		for _, key := range keys {
			if err := visit(&api.Entry{Key: key, Value: []byte("v")}); err != nil {
				return 0, err
			}
		}
		return 1, nil
	}}
}

func TestKeysThatCannotBeFiles(t *testing.T) {
	for _, name := range []string{
		"", "..", "../x", "d/../../x", ".", "./x", "/x", "d//x", "x/", ".git/config", "d/.GIT", "a/b", "a", "x\x00",
		strings.Repeat("x", 300),
	} {
		parent := t.TempDir()
		for _, dir := range []string{filepath.Join(parent, "new"), parent} {
			_, err := sourceOf("p/a", "p/d/e", "p/"+name).WriteDirectory(t.Context(), dir, "p/")
			if want := fmt.Sprintf("%q", "p/"+name); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("the error is %v, want one that names %s", err, want)
			}
			if left, err := os.ReadDir(parent); err != nil || len(left) > 0 {
				t.Errorf("%q: the export has left %v behind: %v", name, left, err)
			}
		}
	}
}

func TestExportIsPrivateAndOverwritesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	_, err := sourceOf("p/d/e").WriteDirectory(t.Context(), dir, "p/")
	must(t, err)
	if _, err := sourceOf("p/x").WriteDirectory(t.Context(), dir, "p/"); err == nil {
		t.Error("a second export into the directory has succeeded")
	}
	for name, want := range map[string]fs.FileMode{".": 0o700, "d": 0o700, "d/e": 0o600} {
		info, err := os.Stat(filepath.Join(dir, name))
		must(t, err)
		if got := info.Mode().Perm(); got != want {
			t.Errorf("%s has the mode %v, want %v", name, got, want)
		}
	}
}
