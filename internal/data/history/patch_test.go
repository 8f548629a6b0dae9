package history

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"
)

func TestPatch(t *testing.T) {
	const old = `{"time":"2026-12-01T08:00:10Z","node":"node-000001","renewed":"2026-12-01T08:00:10.123456Z"}`
	for _, tt := range []struct {
		name, next string
		size       int
	}{
		{"nothing", old, 0},
		{"two numbers", `{"time":"2026-12-01T08:00:20Z","node":"node-000001","renewed":"2026-12-01T08:00:20.654321Z"}`, 16},
		{"longer", `{"time":"2026-12-01T08:00:10Z","node":"node-000001/a","renewed":"2026-12-01T08:00:10.123456Z"}`, 5},
		{"shorter", `{"time":"2026-12-01T08:00:10Z","node":"node-0","renewed":"2026-12-01T08:00:10.123456Z"}`, 3},
		{"longer, and a number after it",
			`{"time":"2026-12-01T08:00:10Z","node":"node-000001/a","renewed":"2026-12-01T08:00:17.123456Z"}`, 9},
		{"emptied", "", 3},
	} {
		patch := appendPatch(nil, []byte(old), []byte(tt.next))
		if got := appendPatched(nil, []byte(old), patch); string(got) != tt.next || len(patch) != tt.size {
			t.Errorf("%s: the patch has %d bytes, want %d, and returns %s", tt.name, len(patch), tt.size, got)
		}
	}
}

func TestPatchAnything(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		few := rapid.SliceOfN(rapid.ByteRange('a', 'b'), 0, 40)
		old, middle := few.Draw(t, "old"), few.Draw(t, "middle")
		from := rapid.IntRange(0, len(old)).Draw(t, "from")
		to := rapid.IntRange(from, len(old)).Draw(t, "to")
		next := append(append(bytes.Clone(old[:from]), middle...), old[to:]...)
		if got := appendPatched(nil, old, appendPatch(nil, old, next)); !bytes.Equal(got, next) {
			t.Fatalf("got %s, want %s", got, next)
		}
	})
}
