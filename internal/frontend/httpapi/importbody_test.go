package httpapi

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/testing/poll"
	"pontoon/internal/testing/rawhttp"
)

// FuzzImport compares the response with the content of the store.
func FuzzImport(f *testing.F) {
	f.Add([]byte(`{"key":"a","value":"1"}`+"\n"+`{"key":"a","delete":true}`+"\n"+`{"end":true,"items":2,"revision":3}`), byte(0))
	f.Add([]byte(`{"key":"a","value":"1","lease":"1"}`+"\n"+`{"key":"b","value":"1","lease":"9"}`), byte(1))
	f.Add([]byte(`{"key":"a","value":"1"}`+"\n"+`{"key":"a","value":"2"}`+"\nx"), byte(2))
	f.Add([]byte(`{"key":"a","value":"1","expires":"2016-01-02T03:04:05Z"}`), byte(5))
	f.Fuzz(func(t *testing.T, body []byte, how byte) {
		h, b := newReferenceAPI(t, testLimits())
		b.do(kv.Command{Op: kv.OpGrant, TTL: time.Minute})
		headers := []string{"Accept: application/json"}
		if how&4 != 0 {
			headers = append(headers, "Idempotency-Key: one")
		}
		query := "?atomic=" + strconv.FormatBool(how&1 != 0) + "&mode=" + map[bool]string{false: "upsert", true: "create"}[how&2 != 0]
		a := ask(t, h, "POST", "/v1/kv"+query, string(body), headers...)
		var did api.Imported
		if a.Status == 200 {
			if err := json.Unmarshal([]byte(a.Body), &did); err != nil {
				t.Fatal(err)
			}
		} else {
			p := problemOf(t, a)
			if a.Status >= 500 || p.Outcome == api.OutcomeUnknown {
				t.Fatalf("the import %s of %q returns %d %s, want a client error with a known outcome",
					query, body, a.Status, a.Body)
			}
			streamed := how&5 == 0 // neither atomic nor idempotent
			if streamed && (p.Line == 0 || p.Applied == nil) {
				t.Fatalf("the streamed import %s of %q fails with %s, want a line and the applied part",
					query, body, a.Body)
			}
			if p.Applied != nil {
				did = *p.Applied
			}
			if changed := did.Put+did.Deleted > 0; changed != (p.Outcome == api.OutcomeApplied) {
				t.Fatalf("the import %s of %q fails with %s, want the outcome applied if and only if keys changed",
					query, body, a.Body)
			}
		}
		want := did.Put + did.Deleted
		if how&1 != 0 {
			want = min(want, 1)
		}
		if b.Changes().Revision() != want {
			t.Fatalf("the revision after the import %s of %q is %d, want %d for the response %d %s",
				query, body, b.Changes().Revision(), want, a.Status, a.Body)
		}
	})
}

// An import ends if it arrives too slowly, even if it does so steadily, or if it exceeds the client's timeout. The time
// that raft takes does not count.
func TestImportPace(t *testing.T) {
	line := `{"key":"k","value":"` + strings.Repeat("v", 1_000) + "\"}\n"
	for _, row := range []struct {
		query  string
		piece  string
		every  time.Duration
		status int
		took   time.Duration
		detail string
	}{
		{"", "\n", 9 * time.Second, 400, importProgress, "received only 4 bytes in 30s; the minimum is 65536"},
		{"", strings.Repeat(line, 30), 15 * time.Second, 400, bodyIdleTimeout, "received nothing for 10s"},
		{"", strings.Repeat(line, 10), 9 * time.Second, 400, importProgress, "bytes in 30s; the minimum is 65536"},
		{"", strings.Repeat(line, 30), 9 * time.Second, 200, 39 * 9 * time.Second, `"put":1200`}, // 39 pauses between 40 pieces
		{"?timeout=1m", strings.Repeat(line, 30), 9 * time.Second, 400, time.Minute, "the timeout has expired"},
		{"?timeout=3s", line, time.Second, 400, 3 * time.Second, "the timeout has expired"},
	} {
		synctest.Test(t, func(t *testing.T) {
			h, _ := newReferenceAPI(t, testLimits())
			c := pipeServer(t, h)
			start := time.Now()
			c.SetDeadline(start.Add(time.Hour))
			ended := make(chan rawhttp.Response, 1)
			go func() { ended <- c.Response("POST") }()
			_, _ = fmt.Fprintf(c, "POST /v1/kv%s HTTP/1.1\r\nHost: pontoon\r\nAccept: application/json\r\nContent-Length: %d\r\n\r\n",
				row.query, 40*len(row.piece))
			var a rawhttp.Response
			for i := 0; a.Status == 0; i++ {
				if i < 40 {
					go io.WriteString(c, row.piece) // not read after the import has ended
				}
				select {
				case a = <-ended:
				case <-time.After(row.every):
				}
			}
			// The server reads late data for a moment before it responds.
			took := time.Since(start)
			name := fmt.Sprintf("the import%s in pieces of %d bytes", row.query, len(row.piece))
			if a.Status != row.status || !strings.Contains(a.Body, row.detail) {
				t.Errorf("%s returns %d %s, want %d with %q", name, a.Status, a.Body, row.status, row.detail)
			}
			if took < row.took || took > row.took+drainTime {
				t.Errorf("%s took %v, want between %v and %v", name, took, row.took, row.took+drainTime)
			}
			if n := h.imports(); n != 0 {
				t.Errorf("%d imports are in progress", n)
			}
			c.Close()
			time.Sleep(time.Second) // net/http lingers
		})
	}
}

// imports returns the number of imports in progress.
func (h *testAPI) imports() int64 { return h.Handler.(*httpAPI).imports.Used.Load() }

// A long line counts toward the limit for request bodies while it arrives, until it has been processed. If the limit
// is reached, the import says where to resume.
func TestImportLineBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := testLimits()
		l.Memory.Requests.Limit = 4 << 20 // enough for each line, but not for both
		h, _ := newReferenceAPI(t, l)
		taken := func() int64 { return l.Memory.Requests.Used() }
		begin := func() *rawhttp.Conn {
			c := pipeServer(t, h)
			c.SetDeadline(time.Now().Add(time.Hour))
			c.Send("POST /v1/kv HTTP/1.1\r\nHost: pontoon\r\nAccept: application/json\r\nContent-Length: 9000000\r\n\r\n" +
				`{"key":"a","value":""}` + "\n")
			return c
		}
		long := `{"key":"k","value":"` + strings.Repeat("v", 1_000_000)
		first := begin()
		first.Send(long)
		synctest.Wait()
		if n := taken(); n < 1_000_000 || n > 2<<20 {
			t.Errorf("%d bytes are reserved for a line of %d", n, len(long))
		}
		second := begin()
		go io.WriteString(second, strings.Repeat(long, 3)) // the connection is closed before all is sent
		a := second.Response("POST")
		p := problemOf(t, a)
		if a.Status != 429 || p.Code != api.CodeOverloaded {
			t.Errorf("an import above the budget returns %d %s, want 429 %s", a.Status, a.Body, api.CodeOverloaded)
		}
		if p.Line != 2 || p.Outcome != api.OutcomeApplied {
			t.Errorf("the error names line %d and the outcome %q, want 2 and %q", p.Line, p.Outcome, api.OutcomeApplied)
		}
		if p.Applied == nil || p.Applied.Put != 1 {
			t.Errorf("the part applied before the long line is %+v, want 1 put", p.Applied)
		}
		if a.Header.Get("Retry-After") == "" {
			t.Errorf("the rejection has the headers %v, want Retry-After among them", a.Header)
		}
		first.Send("\"}\n")
		first.Send("\n")
		synctest.Wait()
		if n := taken(); n != 0 {
			t.Errorf("%d bytes are still reserved after the long line", n)
		}
		first.Close()
		synctest.Wait()
		if n := taken() + h.imports(); n != 0 {
			t.Errorf("%d bytes or imports are left", n)
		}
		second.Close()
		time.Sleep(time.Second) // net/http lingers
	})
}

// repeatReader returns a text n times, in reads of limited size.
type repeatReader struct {
	n, line int
	rest    []byte
	out     []byte
}

func (r *repeatReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.line == r.n {
			return 0, io.EOF
		}
		r.out = fmt.Appendf(r.out[:0], `{"key":"k%07d","value":"some value %d"}`+"\n", r.line, r.line)
		r.rest = r.out
		r.line++
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

func BenchmarkImport(b *testing.B) {
	_, ref := newReferenceAPI(b, testLimits())
	h := newTestAPIOver(&hooked{Backend: ref, onPropose: func(_ context.Context, c *kv.Command) (kv.Result, error) {
		return kv.Result{Revision: 1, Txn: &kv.TxnResult{Put: int64(len(c.Txn.Then))}}, nil
	}}, ref.fake, testLimits())
	body := importLines(100_000)
	b.SetBytes(int64(len(body)))
	b.ReportAllocs()
	for b.Loop() {
		if a := ask(b, h, "POST", "/v1/kv", body); a.Status != http.StatusOK {
			b.Fatal(a.Body)
		}
	}
}

// An import in one piece needs more memory for its lines than for its text, so both are counted. A client that may not
// write is rejected before it has sent the body.
func TestImportInOnePieceIsCounted(t *testing.T) {
	l := testLimits()
	l.Memory.Requests.Limit = 1 << 20
	h, _ := newReferenceAPI(t, l)
	addr := serveTest(t, h)
	lines := func(n int) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, "{\"key\":\"%d\",\"value\":\"\"}\n", i)
		}
		return b.String()
	}
	for n, want := range map[int]int{1000: 200, 4000: 413} {
		if a := rawhttp.Exchange(t, addr, "POST", "/v1/kv?atomic=true", "", lines(n)); a.Status != want {
			t.Errorf("%d lines: %d, want %d; %s", n, a.Status, want, a.Body)
		}
	}
	poll.Until(t, "the memory to be released", func() bool { return l.Memory.Requests.Used() == 0 })

	secured, b := newSecured(t, zap.NewNop())
	b.do(kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: "reader", Hash: sha256.Sum256([]byte("s")),
		Rights: kv.Rights{Grants: []kv.Grant{{Prefix: ""}}}}})
	c := rawhttp.Dial(t, serveTest(t, secured))
	c.Send("POST /v1/kv?atomic=true HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer ptn_reader_s\r\n" +
		"Expect: 100-continue\r\nContent-Length: 1000000\r\n\r\n")
	if a := c.Response("POST"); a.Status != 403 {
		t.Errorf("without the right to write: %d %s", a.Status, a.Body)
	}
}
