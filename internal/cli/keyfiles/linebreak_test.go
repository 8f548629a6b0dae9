package keyfiles

import (
	"errors"
	"strings"
	"testing"

	"pontoon/api"
)

// oneKey returns a source with the key p/a.
func oneKey(value string) Source {
	return Source{each: func(visit visitor, _ noter) (int64, error) {
		return 0, visit(&api.Entry{Key: "p/a", Value: []byte(value)})
	}}
}

func TestWithoutFinalLineBreaks(t *testing.T) {
	for value, want := range map[string]string{"v\n": "v", "v\r\n": "v", " ü \n": " ü ", "\n": ""} {
		if got := keysOf(oneKey(value).WithoutFinalLineBreaks(), nil); got != "p/a="+want {
			t.Errorf("%q becomes %q, want %q", value, got, want)
		}
	}
	for _, value := range []string{"", "v", "v\r", "v\n\n", "v\nw\n", "v\r\nw\r\n", "v\rw\n", "\x00\n", "\xff\n"} {
		if got := keysOf(oneKey(value).WithoutFinalLineBreaks(), nil); got != "p/a="+value {
			t.Errorf("%q becomes %q, want no change", value, got)
		}
	}
}

func TestLineBreakCheck(t *testing.T) {
	for _, tt := range []struct {
		stored, value string
		lease         int64
		isRefused     bool
	}{
		{stored: "v", value: "w\n", isRefused: true},
		{stored: "v", value: "v\r\n", isRefused: true},
		{stored: "", value: "w\n", isRefused: true},
		{stored: "v", value: "w"},
		{stored: "v\n", value: "w\n"},
		{stored: "v", value: "v\nw\n"},
		{stored: "v\nw", value: "v\n"},
		{stored: "\xff", value: "v\n"},
		{stored: "v", value: "\xff\n"},
		{stored: "v", value: "w\n", lease: 1},
	} {
		var check LineBreakCheck
		got := keysOf(check.Checked(oneKey(tt.value), func(visit func(*api.Entry)) error {
			visit(&api.Entry{Key: "p/a", Value: []byte(tt.stored), Lease: tt.lease})
			visit(&api.Entry{Key: "p/other", Value: []byte("v")})
			return nil
		}), nil)
		want := "p/a=" + tt.value
		if tt.isRefused {
			want = `error: 1 one-line value would gain a final line break, such as "p/a"`
		}
		if !strings.HasPrefix(got, want) || check.Remark() != "" {
			t.Errorf("%+v: got %q and the remark %q, want %q and none", tt, got, check.Remark(), want)
		}
	}
}

func TestLineBreakCheckWithoutStoredKeys(t *testing.T) {
	fail := func(func(*api.Entry)) error { return errors.New("unreachable") }
	for value, want := range map[string]string{"v": "p/a=v", "v\n": "error: unreachable"} {
		if got := keysOf(new(LineBreakCheck).Checked(oneKey(value), fail), nil); got != want {
			t.Errorf("with the value %q, got %q, want %q", value, got, want)
		}
	}
}
