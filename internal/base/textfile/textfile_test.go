package textfile

import (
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
