package backupfile

import (
	"errors"
	"io"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestLineReader(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.IntRange(1, 30).Draw(t, "limit")
		text := rapid.StringOfN(rapid.RuneFrom([]rune{'a', 'b', '\n'}), 0, 200, -1).Draw(t, "text")
		l := newLineReader(&dripReader{t: t, text: text}, limit)
		want := strings.SplitAfter(text, "\n")
		for _, line := range want {
			if line == "" {
				continue // after the last line break
			}
			line = strings.TrimSuffix(line, "\n")
			got, err := l.next()
			if len(line) > limit {
				if !errors.Is(err, errLineTooLong) {
					t.Fatalf("%q: %v", line, err)
				}
				return
			}
			if err != nil || string(got) != line {
				t.Fatalf("%q, %v; want %q", got, err, line)
			}
			if cap(l.buf) > limit+BufferSize {
				t.Fatalf("a buffer of %d bytes", cap(l.buf))
			}
		}
		for range 2 {
			if _, err := l.next(); err != io.EOF {
				t.Fatalf("at the end: %v", err)
			}
		}
	})
}

// dripReader returns a text in pieces, the last one sometimes together with io.EOF.
type dripReader struct {
	t    *rapid.T
	text string
}

func (r *dripReader) Read(p []byte) (int, error) {
	n := copy(p[:min(len(p), rapid.IntRange(0, 9).Draw(r.t, "piece"))], r.text)
	r.text = r.text[n:]
	if r.text == "" && rapid.Bool().Draw(r.t, "end") {
		return n, io.EOF
	}
	return n, nil
}

// The buffer grows with the data that has arrived, up to its limit.
func TestLineReaderBuffer(t *testing.T) {
	l := newLineReader(strings.NewReader(strings.Repeat("x", 10<<20)), 1<<20)
	if _, err := l.next(); !errors.Is(err, errLineTooLong) {
		t.Error(err)
	}
	if _, err := l.next(); !errors.Is(err, errLineTooLong) || cap(l.buf) > 1<<20+2*BufferSize {
		t.Errorf("%v, %d bytes", err, cap(l.buf))
	}
}
