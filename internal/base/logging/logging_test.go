package logging

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/testing/poll"
)

func newPipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close(); w.Close() })
	return r, w
}

// stalled returns a log whose output nothing reads, after 3 MiB of lines. The buffer holds 1 MiB.
func stalled(t *testing.T) (*Log, io.Reader, int) {
	t.Helper()
	r, w := io.Pipe() // it has no buffer, so the first line blocks the output
	t.Cleanup(func() { r.Close() })
	log := newLog(w, "json", zap.InfoLevel, 7)
	const lines = 3000
	for i := range lines {
		log.Info(strings.Repeat("x", 1000), zap.Int("i", i)) // the test hangs here if this blocks
		if i == 0 {
			// If the output took its first lines only after the buffer is full, later lines would fit again.
			poll.Until(t, "the output to take the first line", func() bool {
				log.lines.mu.Lock()
				defer log.lines.mu.Unlock()
				return len(log.lines.mu.waiting) == 0
			})
		}
	}
	return log, r, lines
}

// Lines beyond the buffer are dropped, and reported as missing when the output is read again.
func TestLogNeverBlocks(t *testing.T) {
	log, r, lines := stalled(t)
	log.Last("pontoon: the end")
	dropped := log.Dropped()
	if dropped < 500 || dropped > 2500 {
		t.Errorf("%d of %d lines were dropped, although the buffer holds 1 MiB", dropped, lines)
	}
	read, reported := 0, int64(0)
	dec := json.NewDecoder(r)
	for end := false; !end; {
		var line struct {
			Msg                string
			I, Member, Dropped int64
		}
		if err := dec.Decode(&line); err != nil { // the last line is not JSON
			rest, _ := io.ReadAll(io.LimitReader(io.MultiReader(dec.Buffered(), r), 17))
			if strings.TrimSpace(string(rest)) != "pontoon: the end" {
				t.Fatalf("after %d lines: %v, %q", read, err, rest)
			}
			break
		}
		if line.Member != 7 {
			t.Fatalf("line %d is from member %d, want 7", read, line.Member)
		}
		if strings.HasPrefix(line.Msg, "x") && line.I != int64(read) {
			t.Fatalf("line %d has the number %d, want the lines in order and without gaps", read, line.I)
		}
		reported += line.Dropped
		if line.Dropped == 0 {
			read++
		}
	}
	log.Info("the next line")
	if int64(read)+dropped != int64(lines) {
		t.Errorf("of %d lines, %d were written and %d dropped", lines, read, dropped)
	}
	var line struct{ Dropped int64 }
	if err := json.NewDecoder(r).Decode(&line); err != nil || line.Dropped+reported != dropped {
		t.Errorf("reported %d and %d missing lines, want a sum of %d: %v", reported, line.Dropped, dropped, err)
	}
}

// Loggers that were derived before the member got a new ID also use that ID.
func TestSetMember(t *testing.T) {
	r, w := newPipe(t)
	log := newLog(w, "json", zap.InfoLevel, 2)
	derived, lines := log.Named("part").With(zap.Int("i", 1)), json.NewDecoder(r)
	for _, want := range []uint64{2, 4} {
		derived.Info("event")
		var line struct{ Member, I uint64 }
		if err := lines.Decode(&line); err != nil || line.Member != want || line.I != 1 {
			t.Errorf("%+v, %v; want member %d", line, err, want)
		}
		log.SetMember(4)
	}
}

// brokenDisk accepts room more bytes; then writes fail.
type brokenDisk struct {
	sync.Mutex
	strings.Builder
	room int
}

func (d *brokenDisk) Write(b []byte) (int, error) {
	d.Lock()
	defer d.Unlock()
	n := min(len(b), d.room)
	d.room -= n
	d.Builder.Write(b[:n])
	if n < len(b) {
		return n, io.ErrShortWrite
	}
	return n, nil
}

// A failed write loses only the lines that it did not write, and no later ones.
func TestFullDisk(t *testing.T) {
	disk := &brokenDisk{room: 8}
	l := &lines{out: disk, wakeC: make(chan struct{}, 1)}
	go l.run(func(n int64) []byte { return fmt.Appendf(nil, "%d missing\n", n) })
	say := func(line string) {
		t.Helper()
		_, _ = l.Write([]byte(line + "\n")) // it never fails
		if err := l.Sync(); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{"first", "second", "third"} {
		say(line)
	}
	disk.Lock()
	disk.room = 1000
	disk.Unlock()
	say("fourth")
	say("fifth")
	disk.Lock()
	defer disk.Unlock()
	if got, want := disk.String(), "first\nse\n2 missing\nfourth\nfifth\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestServerLogLevels(t *testing.T) {
	core, logs := observer.New(zapcore.DebugLevel)
	log := ErrorLog(zap.New(core))
	log.Print("http: panic serving 127.0.0.1:1: boom")
	log.Print("http: Accept error: too many open files; retrying in 5ms")
	log.Print("http: TLS handshake error")
	var levels []string
	for _, e := range logs.All() {
		levels = append(levels, e.Level.String())
	}
	if got := strings.Join(levels, " "); got != "error error debug" {
		t.Errorf("levels %s", got)
	}
}

// ErrorLog recognizes the message that net/http logs for a panic.
func TestHandlerPanicIsLogged(t *testing.T) {
	core, logs := observer.New(zapcore.ErrorLevel)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("boom") }))
	server.Config.ErrorLog = ErrorLog(zap.New(core))
	server.Start()
	defer server.Close()
	if _, err := server.Client().Get(server.URL); err == nil {
		t.Fatal("the request succeeded")
	}
	if logs.FilterMessage("a request handler panicked").Len() != 1 {
		t.Errorf("the log contains %v", logs.All())
	}
}
