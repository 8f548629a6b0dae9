package conns

import (
	"slices"
	"strings"
	"testing"

	"pontoon/internal/testing/rawhttp"
)

// The frames of a connection are found, however they are split.
func TestFrames(t *testing.T) {
	text := "preface" + rawhttp.HTTP2Frame(FrameHeaders, EndStream, 1, "abc") +
		rawhttp.HTTP2Frame(FrameData, 0, 3, strings.Repeat("x", 300)) +
		rawhttp.HTTP2Frame(FrameWindow, 0, 5, "\x80\x01\x00\x00") + rawhttp.HTTP2Frame(FrameReset, 0, 7, "")
	want := []Frame{{FrameHeaders, EndStream, 1, 3}, {FrameData, 0, 3, 300}, {FrameWindow, 0, 5, 1 << 16}, {FrameReset, 0, 7, 0}}
	for size := 1; size <= len(text); size++ {
		var got []Frame
		f := Frames{Skip: len("preface")}
		for piece := range slices.Chunk([]byte(text), size) {
			f.Scan(piece, func(x Frame) { got = append(got, x) })
		}
		if !slices.Equal(got, want) {
			t.Fatalf("in pieces of %d bytes: %v", size, got)
		}
	}
}
