package textfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
)

func TestEncodings(t *testing.T) {
	for _, tt := range []struct{ name, saved, want string }{
		{"empty", "", ""},
		{"shorter than a mark", "{}", "{}"},
		{"UTF-8", "ü\r\n", "ü\r\n"},
		{"UTF-8 with a mark", "\ufeffü\ufeff", "ü\ufeff"},
		{"UTF-16LE", "\xff\xfe\xfc\x00\x3d\xd8\xa3\xde", "ü🚣"},
		{"UTF-16BE", "\xfe\xff\x00\xfc\xd8\x3d\xde\xa3", "ü🚣"},
		{"UTF-16 that grows", "\xff\xfe" + strings.Repeat("\x71\x67", 5000), strings.Repeat("東", 5000)},
		{"UTF-16 with only a mark", "\xff\xfe", ""},
		{"UTF-16 with a replacement character", "\xff\xfe\xfd\xff", "\ufffd"},
		{"invalid UTF-8", "Z\xfcrich", "Z\xfcrich"},
		{"invalid UTF-8 after a mark", "\ufeffZ\xfcrich", "Z\xfcrich"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "file")
			if err := os.WriteFile(file, []byte(tt.saved), 0o600); err != nil {
				t.Fatal(err)
			}
			if got, err := Read(file); err != nil || string(got) != tt.want {
				t.Errorf("Read returned %q, %v; want %q", got, err, tt.want)
			}
			got, err := io.ReadAll(NewReader(iotest.OneByteReader(strings.NewReader(tt.saved))))
			if err != nil || string(got) != tt.want {
				t.Errorf("NewReader returned %q, %v; want %q", got, err, tt.want)
			}
		})
	}
}

func TestConcatenatedFiles(t *testing.T) {
	got, err := ReadAll(strings.NewReader("\ufeff" + "\ufeffa\r\n" + "\ufeffb\ufeff\n"))
	if want := "a\r\nb\ufeff\n"; err != nil || string(got) != want {
		t.Errorf("ReadAll returned %q, %v; want %q", got, err, want)
	}
}

// The text before the invalid character is returned, so that a parser can name the line.
func TestInvalidUTF16(t *testing.T) {
	for name, saved := range map[string]string{
		"high surrogate":            "\xff\xfea\x00\x3d\xd8b\x00",
		"high surrogate at the end": "\xff\xfea\x00\x3d\xd8",
		"low surrogates":            "\xfe\xff\x00a\xde\xa3\xde\xa3",
		"odd length":                "\xff\xfea\x00\n",
	} {
		if got, err := Decode([]byte(saved)); !errors.Is(err, errInvalidUTF16) {
			t.Errorf("%s: Decode returned %q, %v; want %v", name, got, err, errInvalidUTF16)
		}
		got, err := io.ReadAll(NewReader(iotest.OneByteReader(strings.NewReader(saved))))
		if string(got) != "a" || !errors.Is(err, errInvalidUTF16) {
			t.Errorf("%s: NewReader returned %q, %v; want %q, %v", name, got, err, "a", errInvalidUTF16)
		}
	}
}

func TestRefusedUTF16(t *testing.T) {
	for _, tt := range []struct {
		saved        string
		text, backup error
	}{
		{"\ufeff{}", nil, nil},
		{"\x00\x00\x00\x00", nil, nil},
		{"\xff\xfe{\x00}\x00", nil, errBackup},
		{"\xfe\xff\x00{\x00}", nil, errBackup},
		{"{\x00}\x00", errNoMark, errBackup},
		{"\x00{\x00}", errNoMark, errBackup},
	} {
		if _, err := io.ReadAll(NewReader(strings.NewReader(tt.saved))); err != tt.text {
			t.Errorf("%q: NewReader returned %v, want %v", tt.saved, err, tt.text)
		}
		if _, err := io.ReadAll(NewBackupReader(strings.NewReader(tt.saved))); err != tt.backup {
			t.Errorf("%q: NewBackupReader returned %v, want %v", tt.saved, err, tt.backup)
		}
	}
}

func TestUTF8IsReadInLargePieces(t *testing.T) {
	const size = 1 << 20
	r := NewReader(strings.NewReader("\ufeff" + strings.Repeat("a", 2*size)))
	buffer := make([]byte, size)
	if _, err := r.Read(buffer); err != nil {
		t.Fatal(err)
	}
	if n, err := r.Read(buffer); n != size || err != nil {
		t.Errorf("the second Read returned %d, %v; want %d", n, err, size)
	}
}
