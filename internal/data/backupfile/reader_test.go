package backupfile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

func TestFileThatIsNotAnExport(t *testing.T) {
	for text, want := range map[string]bool{
		`[{"Key": "a", "Value": "Yg=="}]` + "\n":                          true,
		"[\n\t{\n\t\t\"key\": \"a\"\n\t}\n]\n":                            true,
		`{"header":{"revision":9},"kvs":[{"key":"YQ==","value":"Yg=="}]}`: true,
		"{\n  \"port\": 80\n}\n":                                          true,
		`{"port":80}`:                                                     true,
		"port: 80":                                                        true,
		"\x89PNG\r\n":                                                     true,
		`{"ke`:                                                            false,
		`{"key":"a","val`:                                                 false,
		`{"kye":"a","value":"b"}` + "\n":                                  false,
		`{"key":"a","value":"b"}` + "\nport: 80\n":                        false,
	} {
		_, err := Verify(strings.NewReader(text))
		if err == nil || errors.Is(err, ErrNotExport) != want || strings.Contains(err.Error(), "pontoon apply") != want {
			t.Errorf("Verify(%q) returned %v; want an error that says that it is not an export: %t", text, err, want)
		}
	}
}

func TestFilesFromWindows(t *testing.T) {
	const text = `{"key":"city","value":"Zürich"}` + "\r\n" + `{"end":true,"items":1,"revision":2}` + "\r\n"
	inUTF16, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
	if err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		name, text string
		backup     bool
		want       string // the value, or a part of the error
	}{
		{"an import with a mark", "\ufeff" + text, false, "Zürich"},
		{"a backup with a mark", "\ufeff" + text, true, "Zürich"},
		{"an import in UTF-16", inUTF16, false, "Zürich"},
		{"a backup in UTF-16", inUTF16, true, "is in UTF-16"},
		{"UTF-16 without a mark", inUTF16[2:], false, "UTF-16 without a byte order mark"},
		{"invalid UTF-16", strings.Replace(inUTF16, "\xfc\x00", "\x3d\xd8", 1), false, "line 1: the text is not valid UTF-16"},
		{"carriage returns", strings.ReplaceAll(text, "\n", ""), true, "carriage return"},
		{"invalid UTF-8 after a mark", "\ufeff" + strings.ReplaceAll(text, "ü", "\xfc"), false, "UTF-8"},
	} {
		var got string
		r := NewReader(strings.NewReader(test.text), Options{Limits: StoredLimits, Backup: test.backup})
		err := r.Each(func(l Line) error {
			got = string(l.Value)
			return nil
		})
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, test.want) {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}

// Verify does not decode values, but rejects the same ones as Read.
func TestVerifyChecksValues(t *testing.T) {
	for value, valid := range map[string]bool{
		`"value":"a\"\ud83d\ude00"`: true,
		`"value_b64":"AP8="`:        true,
		`"value":"\ud83d"`:          false,
		`"value":"\x"`:              false,
		"\"value\":\"\xff\"":        false,
		"\"value\":\"\x00\"":        false,
		`"value":1`:                 false,
		`"value_b64":"AP8"`:         false,
	} {
		backup := `{"key":"k",` + value + "}\n" + `{"end":true,"items":1,"revision":2}` + "\n"
		_, want := Read(strings.NewReader(backup), func(Line) error { return nil })
		_, got := Verify(strings.NewReader(backup))
		if (got == nil) != valid || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%q: Verify returned %v, and Read returned %v; valid: %t", value, got, want, valid)
		}
	}
}

// Read uses the same memory for all long lines, also if there are short ones between them.
func TestReadReusesMemory(t *testing.T) {
	sizes := []int{3 * BufferSize, 1, 2 * BufferSize, 3 * BufferSize}
	var backup strings.Builder
	for _, size := range sizes {
		fmt.Fprintf(&backup, `{"key":"k","value":"%s"}`+"\n", strings.Repeat("v", size))
	}
	backup.WriteString(`{"end":true,"items":4,"revision":2}`)

	var got []int
	buffers := map[*byte]bool{}
	_, err := Read(strings.NewReader(backup.String()), func(l Line) error {
		got = append(got, len(l.Value))
		if len(l.Raw) > BufferSize {
			buffers[&l.Raw[0]] = true
		}
		return nil
	})
	if err != nil || !slices.Equal(got, sizes) || len(buffers) != 1 {
		t.Errorf("read values of %v bytes into %d buffers, with the error %v; want %v and 1", got, len(buffers), err, sizes)
	}
}
