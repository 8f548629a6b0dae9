package httpapi

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/fairshare"
	"pontoon/internal/testing/poll"
	"pontoon/internal/testing/rawhttp"
)

// frame is one message of a watch as a client receives it.
type frame struct {
	event, id string // only in an event stream
	hasID     bool
	data      string
	api.Change
}

// text returns a message as text: "7: put a=x, delete b".
func (f *frame) text() string {
	var parts []string
	for _, e := range f.Events {
		part := e.Type + " " + e.Entry.Key
		if e.Type == api.EventPut {
			part += "=" + string(e.Entry.Value)
		} else if e.Entry.Value != nil || e.Entry.ModRevision != f.Revision {
			part += " (malformed)"
		}
		if e.Prev != nil {
			part += " (was " + string(e.Prev.Value) + ")"
		}
		parts = append(parts, part)
	}
	text := fmt.Sprintf("%d: %s", f.Revision, strings.Join(parts, ", "))
	for name, set := range map[string]bool{"initial": f.Initial, "more": f.More, "progress": f.Progress, "overflow": f.Overflow,
		fmt.Sprint("compacted ", f.CompactRevision): f.Compacted} {
		if set {
			text += " [" + name + "]"
		}
	}
	return text
}

// watchReader reads a stream in either format, and checks the format.
type watchReader struct {
	t    testing.TB
	resp *http.Response
	r    *bufio.Reader
	sse  bool
	conn net.Conn // with HTTP/1.1
}

// readWatch starts a watch on a connection of its own, over HTTP/1.1.
func readWatch(t testing.TB, c *rawhttp.Conn, query, headers string) *watchReader {
	t.Helper()
	c.Send("GET /v1/watch" + query + " HTTP/1.1\r\nHost: pontoon\r\n" + headers + "\r\n")
	resp, err := http.ReadResponse(c.Reader, &http.Request{Method: "GET"})
	if err != nil {
		t.Fatalf("no response: %v", err)
	}
	w := newWatchReader(t, resp)
	w.conn = c
	return w
}

func newWatchReader(t testing.TB, resp *http.Response) *watchReader {
	t.Helper()
	w := &watchReader{t: t, resp: resp, r: bufio.NewReader(resp.Body), sse: resp.Header.Get("Content-Type") == "text/event-stream"}
	if resp.StatusCode != 200 {
		body, _ := io.ReadAll(resp.Body)
		t.Fatalf("status %d: %s", resp.StatusCode, body)
	}
	return w
}

// next returns the next message, or false at the regular end of the stream.
func (w *watchReader) next() (frame, bool) {
	w.t.Helper()
	var f frame
	var err error
	if w.sse {
		f, err = readSSE(w.r)
	} else {
		f.data, err = w.r.ReadString('\n')
		if err == io.EOF && f.data != "" {
			err = io.ErrUnexpectedEOF
		}
		f.data = strings.TrimSuffix(f.data, "\n")
	}
	if err == io.EOF {
		return f, false
	}
	if err != nil {
		w.t.Fatalf("the stream failed: %v", err)
	}
	if err := json.Unmarshal([]byte(f.data), &f.Change); err != nil {
		w.t.Fatalf("could not decode the message %.200q: %v", f.data, err)
	}
	var encoded strings.Builder
	encoder := json.NewEncoder(&encoded)
	encoder.SetEscapeHTML(false)
	if err, again := encoder.Encode(f.Change), strings.TrimSuffix(encoded.String(), "\n"); err != nil || again != f.data {
		w.t.Fatalf("got\n%s\nbut api.Change encodes it as\n%s", f.data, again)
	}
	if !w.sse {
		return f, true
	}
	kind := map[bool]string{f.Progress: "progress", f.Overflow: "overflow", f.Compacted: "compacted"}[true]
	if kind == "" {
		kind = "change"
	}
	if f.event != kind {
		w.t.Fatalf("the event type is %q, want %q for %s", f.event, kind, f.data)
	}
	if resumable := !f.More && !f.Compacted; f.hasID != resumable {
		w.t.Fatalf("the event has an ID: %v, want %v for %s", f.hasID, resumable, f.data)
	}
	if f.hasID && f.id != strconv.FormatInt(f.Revision, 10) {
		w.t.Fatalf("the event ID is %q, want the revision %d of %s", f.id, f.Revision, f.data)
	}
	return f, true
}

func (w *watchReader) want(texts ...string) {
	w.t.Helper()
	for _, want := range texts {
		f, ok := w.next()
		if got := f.text(); !ok || got != want {
			w.t.Fatalf("got %q (%v), want %q", got, ok, want)
		}
	}
}

func (w *watchReader) wantEnd() {
	w.t.Helper()
	if f, ok := w.next(); ok {
		w.t.Fatalf("got %q, want the end", f.text())
	}
}

// readSSE parses one event according to the HTML standard: fields up to an empty line. An incomplete event is ignored.
func readSSE(r *bufio.Reader) (f frame, err error) {
	var data []string
	for {
		line, err := r.ReadString('\n')
		if err != nil {
			return frame{}, err
		}
		line = strings.TrimSuffix(line, "\n")
		if line == "" {
			if data == nil {
				continue
			}
			f.data = strings.Join(data, "\n")
			return f, nil
		}
		field, value, _ := strings.Cut(line, ":")
		value = strings.TrimPrefix(value, " ")
		switch field {
		case "":
		case "data":
			data = append(data, value)
		case "event":
			f.event = value
		case "id":
			f.id, f.hasID = value, true
		default:
			return f, fmt.Errorf("a field %q, which browsers ignore", field)
		}
	}
}

const asSSE = "Accept: text/event-stream\r\n"

func put(key, value string) kv.Command {
	return kv.Command{Op: kv.OpPut, Key: key, Value: []byte(value)}
}
func del(key string) kv.Command { return kv.Command{Op: kv.OpDelete, Key: key} }

// serveReference serves a new referenceBackend on a socket.
func serveReference(t testing.TB) (*testAPI, *referenceBackend, string) {
	t.Helper()
	h, b := newReferenceAPI(t, testLimits())
	return h, b, serveTest(t, h)
}

func TestWatchRequestErrors(t *testing.T) {
	_, b, addr := serveReference(t)
	b.do(put("a", "1"), put("a", "2")) // revision 2
	long := strings.Repeat("k", 4097)
	many := strings.Repeat("&key=k", 51) + strings.Repeat("&prefix=p", 50)
	for _, row := range []struct {
		method, query, headers string
		status                 int
		code                   api.Code
		text                   string
	}{
		{"POST", "", "", 405, api.CodeMethodNotAllowed, "method"},
		{"HEAD", "", "", 405, "", ""},
		{"GET", "?from=0", "", 400, api.CodeBadRequest, "from"},
		{"GET", "?from=-1", "", 400, api.CodeBadRequest, "from"},
		{"GET", "?from=x", "", 400, api.CodeBadRequest, "from"},
		{"GET", "?from=9999999999999999999", "", 400, api.CodeBadRequest, "from"},
		{"GET", "?from=4", "", 400, api.CodeFutureRevision, "revision 4, but the store is at 2"},
		{"GET", "", "Last-Event-ID: 3\r\n", 400, api.CodeFutureRevision, "revision 4"},
		{"GET", "", "Last-Event-ID: 9223372036854775806\r\n", 400, api.CodeFutureRevision, ""},
		{"GET", "", "Last-Event-ID: x\r\n", 400, api.CodeBadRequest, "header Last-Event-ID:"},
		{"GET", "", "Last-Event-ID: \r\n", 400, api.CodeBadRequest, "header Last-Event-ID:"},
		{"GET", "", "Last-Event-ID: 1\r\nLast-Event-ID: 1\r\n", 400, api.CodeBadRequest, "duplicate header"},
		{"GET", "?from=1&initial=true", "", 400, api.CodeBadRequest, "from and initial"},
		{"GET", "?initial=maybe", "", 400, api.CodeBadRequest, "initial"},
		{"GET", "?prefix=a&start=b", "", 400, api.CodeBadRequest, "start and end"},
		{"GET", "?key=a&end=b", "", 400, api.CodeBadRequest, "start and end"},
		{"GET", "?start=b&end=a", "", 400, api.CodeBadRequest, "no key can lie"},
		{"GET", "?key=", "", 400, api.CodeBadRequest, "key="},
		{"GET", "?key=" + long, "", 400, api.CodeBadRequest, "key="},
		{"GET", "?prefix=" + long, "", 400, api.CodeBadRequest, "prefix="},
		{"GET", "?" + many[1:], "", 400, api.CodeBadRequest, "must be at most 100 in total"},
		{"GET", "?events=", "", 400, api.CodeBadRequest, "events"},
		{"GET", "?events=put,nope", "", 400, api.CodeBadRequest, "events"},
		{"GET", "?progress=1ms", "", 400, api.CodeBadRequest, "progress"},
		{"GET", "?progress=2h", "", 400, api.CodeBadRequest, "progress"},
		{"GET", "?limit=3", "", 400, api.CodeBadRequest, "limit"},
		{"GET", "?revision=1", "", 400, api.CodeBadRequest, "revision"},
		{"GET", "?prev=true&prev=true", "", 400, api.CodeBadRequest, "duplicate query option"},
		{"GET", "", "If-None-Match: \"1\"\r\n", 400, api.CodeBadRequest, "If-None-Match"},
		{"GET", "?min_revision=9&timeout=10ms", "", 504, api.CodeCommitTimeout, ""},
	} {
		a := rawhttp.Exchange(t, addr, row.method, "/v1/watch"+row.query, row.headers+"Accept: application/json\r\n", "")
		if a.Status != row.status {
			t.Errorf("%s %s %q: status %d, want %d; %s", row.method, row.query, row.headers, a.Status, row.status, a.Body)
			continue
		}
		if row.code == "" {
			continue
		}
		p := problemOf(t, a)
		if p.Code != row.code || !strings.Contains(a.Body, row.text) {
			t.Errorf("%s %s %q fails with %s, want %s with %q",
				row.method, row.query, row.headers, a.Body, row.code, row.text)
		}
		rejectedWatch := row.method == "GET" && row.status < 500
		if rejectedWatch && p.Outcome != api.OutcomeNotApplied {
			t.Errorf("GET %s %q has the outcome %q, want %q", row.query, row.headers, p.Outcome, api.OutcomeNotApplied)
		}
	}
	readWatch(t, rawhttp.Dial(t, addr), "?initial"+strings.Repeat("&key=a", maxWatchTerms), "").want("2: put a=2 [initial]")
	if a := rawhttp.Exchange(t, addr, "GET", "/v1/watch?from=9", asSSE, ""); a.Status != 400 ||
		a.Header.Get("Content-Type") != "text/plain; charset=utf-8" {
		t.Errorf("the error for a browser is %d with the headers %v, want 400 as plain text", a.Status, a.Header)
	}
}

func TestWatchStartFails(t *testing.T) {
	h, b, addr := serveReference(t)
	first := readWatch(t, rawhttp.Dial(t, addr), "", "")
	slots := &h.Handler.(*httpAPI).access.Watches.Used
	slots.Add(access.MaxWatches - 1)
	a := rawhttp.Exchange(t, addr, "GET", "/v1/watch", "Accept: application/json\r\n", "")
	if p := problemOf(t, a); a.Status != 429 || p.Code != api.CodeOverloaded || a.Header.Get("Retry-After") == "" {
		t.Errorf("above the limit: %d %s", a.Status, a.Body)
	}
	if a := rawhttp.Exchange(t, addr, "GET", "/v1/kv/k", "Prefer: wait=1\r\nIf-None-Match: \"0\"\r\n", ""); a.Status != 429 {
		t.Errorf("a long poll counts as a watch: %d", a.Status)
	}
	slots.Add(1 - access.MaxWatches)
	b.do(put("k", "v"))
	first.want("1: put k=v")
	b.Hub.Close()
	first.wantEnd()
	if a := rawhttp.Exchange(t, addr, "GET", "/v1/watch", "Accept: application/json\r\n", ""); a.Status != 503 ||
		problemOf(t, a).Code != api.CodeStopping {
		t.Errorf("while stopping: %d %s", a.Status, a.Body)
	}
	b.Unconfirmed = errs.NoLeader
	if a := rawhttp.Exchange(t, addr, "GET", "/v1/watch", "Accept: application/json\r\n", ""); a.Status != 503 ||
		problemOf(t, a).Code != api.CodeNoLeader {
		t.Errorf("without a leader: %d %s", a.Status, a.Body)
	}
}

func TestWatchIsLive(t *testing.T) {
	for _, row := range []struct {
		name, query, headers string
		want                 []string
	}{
		{
			"everything", "", "",
			[]string{"3: put a=1", "4: put b=2", "5: delete a", "6: put a=x, put c=y, delete d", "7: put a="},
		},
		{
			"everything, as SSE", "", asSSE,
			[]string{"3: put a=1", "4: put b=2", "5: delete a", "6: put a=x, put c=y, delete d", "7: put a="},
		},
		{"a key", "?key=a", "", []string{"3: put a=1", "5: delete a", "6: put a=x", "7: put a="}},
		{
			"keys and prefixes", "?key=b&prefix=a&key=a", asSSE,
			[]string{"3: put a=1", "4: put b=2", "5: delete a", "6: put a=x", "7: put a="},
		},
		{"a span", "?start=b&end=d", "", []string{"4: put b=2", "6: put c=y"}},
		{"to the end", "?start=c", "", []string{"6: put c=y, delete d"}},
		{"from the start", "?end=b", "", []string{"3: put a=1", "5: delete a", "6: put a=x", "7: put a="}},
		{
			"prev", "?prev=true", asSSE,
			[]string{
				"3: put a=1", "4: put b=2", "5: delete a (was 1)", "6: put a=x, put c=y, delete d (was 0)", "7: put a= (was x)",
			},
		},
		{"deletes", "?events=delete&prev", "", []string{"5: delete a (was 1)", "6: delete d (was 0)"}},
		{"puts", "?events=put", "", []string{"3: put a=1", "4: put b=2", "6: put a=x, put c=y", "7: put a="}},
		{"both", "?events=delete,put&prefix=d", "", []string{"6: delete d"}},
	} {
		t.Run(row.name, func(t *testing.T) {
			_, b, addr := serveReference(t)
			b.do(put("d", "0"), put("z", "0"))
			w := readWatch(t, rawhttp.Dial(t, addr), row.query, row.headers)
			wantHeader := map[string]string{"Kv-Revision": "2", "Cache-Control": "no-store", "X-Accel-Buffering": "no", "Vary": "Accept",
				"X-Content-Type-Options": "nosniff", "Content-Security-Policy": "sandbox", "Content-Type": "application/x-ndjson"}
			if row.headers == asSSE {
				wantHeader["Content-Type"] = "text/event-stream"
			}
			for name, want := range wantHeader {
				if got := w.resp.Header.Get(name); got != want {
					t.Errorf("%s: %q, want %q", name, got, want)
				}
			}
			// Nothing is read before this, so the watch may be waiting or lagging at each write.
			b.do(put("a", "1"))
			b.do(put("b", "2"), del("a"))
			b.do(kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: []kv.TxnOp{{Op: kv.OpPut, Key: "c", Value: []byte("y")},
				{Op: kv.OpDeleteRange, Span: record.SingleKey("d")}, {Op: kv.OpPut, Key: "a", Value: []byte("x")}}}})
			b.do(put("a", ""))
			w.want(row.want...)
			b.Hub.Close()
			w.wantEnd()

			// The history returns the same events, also over HTTP/2.
			_, b2, addr2 := serveReference(t)
			b2.State = b.State
			r := requestTo(t, "GET", addr2, "/v1/watch"+row.query, nil)
			r.Header.Set("Last-Event-ID", "2")
			if row.headers == asSSE {
				r.Header.Set("Accept", "text/event-stream")
			}
			resp, err := rawhttp.HTTP2Client(t).Do(r)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			w = newWatchReader(t, resp)
			w.want(row.want...)
			b2.Hub.Close()
			w.wantEnd()
		})
	}
}

// This checks the exact bytes that browsers and line readers parse.
func TestWatchBytes(t *testing.T) {
	_, b, addr := serveReference(t)
	b.do(put("a", "x\ny"))
	b.do(put("a", "\xff"))
	lines := `{"revision":1,"events":[{"type":"put","entry":{"key":"a","value":"x\ny","create_revision":1,"mod_revision":1,"version":1}}]}` +
		"\n" +
		`{"revision":2,"events":[{"type":"put","entry":{"key":"a","value_b64":"/w==","create_revision":1,"mod_revision":2,"version":2},` +
		`"prev":{"key":"a","value":"x\ny","create_revision":1,"mod_revision":1,"version":1}}]}` + "\n"
	first, second, _ := strings.Cut(lines, "\n")
	events := "id: 1\nevent: change\ndata: " + first + "\n\nid: 2\nevent: change\ndata: " + second + "\n"
	for headers, want := range map[string]string{"": lines, "Accept: */*\r\n": lines, asSSE: events,
		"Accept: application/json, Text/Event-Stream ;q=0.5\r\n": events, "Accept: text/event-stream;q=0\r\n": lines} {
		w := readWatch(t, rawhttp.Dial(t, addr), "?from=1&prev=true", headers)
		got := make([]byte, len(want))
		if _, err := io.ReadFull(w.r, got); err != nil || string(got) != want {
			t.Errorf("%q: %v\n got %s\nwant %s", headers, err, got, want)
		}
	}
}

func TestWatchFrom(t *testing.T) {
	for _, row := range []struct {
		query, headers string
		want           []string
	}{
		{"?from=1", "", []string{"1: put a=1", "2: put a=2", "3: put a=3"}},
		{"?from=3", "", []string{"3: put a=3"}},
		{"?from=4", "", nil},
		{"", "Last-Event-ID: 0\r\n", []string{"1: put a=1", "2: put a=2", "3: put a=3"}},
		{"", "Last-Event-ID: 2\r\n", []string{"3: put a=3"}},
		{"", "Last-Event-ID: 3\r\n", nil},
		{"?from=1", "Last-Event-ID: 2\r\n", []string{"3: put a=3"}},
		{"?from=99", "Last-Event-ID: 2\r\n", []string{"3: put a=3"}},
		{"?initial=true", "Last-Event-ID: 1\r\n", []string{"2: put a=2", "3: put a=3"}},
		{"?initial=true&from=1", "Last-Event-ID: 2\r\n", []string{"3: put a=3"}},
		{"?from=1&prefix=b", "", nil},
		{"?from=3&consistency=stale&min_revision=3&timeout=1s", "", []string{"3: put a=3"}},
	} {
		_, b, addr := serveReference(t)
		for i := range 3 {
			b.do(put("a", strconv.Itoa(i+1)))
		}
		w := readWatch(t, rawhttp.Dial(t, addr), row.query, row.headers)
		if got := w.resp.Header.Get("Kv-Revision"); got != strconv.FormatInt(b.Changes().Revision(), 10) {
			t.Errorf("Kv-Revision %s", got)
		}
		w.want(row.want...)
		b.do(put("b", "live"))
		w.want(fmt.Sprintf("%d: put b=live", b.Changes().Revision()))
	}
}

// compactReference compacts the history by writing more than is kept.
func compactReference(b *referenceBackend) int64 {
	b.do(kv.Command{Op: kv.OpLimitHistory, Limits: &history.Limits{Total: 8 << 20, Recent: 4 << 20}})
	for range 40 {
		b.do(put("large", strings.Repeat("x", 1<<20)))
	}
	return b.Changes().Compacted()
}

func TestWatchFromCompacted(t *testing.T) {
	_, b, addr := serveReference(t)
	compacted := compactReference(b)
	if compacted == 0 {
		t.Fatal("nothing was compacted")
	}
	a := rawhttp.Exchange(t, addr, "GET", "/v1/watch?from="+strconv.FormatInt(compacted, 10), "Accept: application/json\r\n", "")
	if p := problemOf(t, a); a.Status != 410 || p.Code != api.CodeRevisionCompacted || p.CompactRevision != compacted {
		t.Errorf("a watch from a compacted revision returns %d %s, want 410 %s with compact_revision %d",
			a.Status, a.Body, api.CodeRevisionCompacted, compacted)
	}
	if a := rawhttp.Exchange(t, addr, "GET", "/v1/watch?from=1", "", ""); a.Status != 410 ||
		!strings.HasSuffix(a.Body, fmt.Sprintf("\ncompact_revision: %d\n", compacted)) {
		t.Errorf("the error as plain text is %d %q, want a 410 that ends with compact_revision: %d",
			a.Status, a.Body, compacted)
	}
	w := readWatch(t, rawhttp.Dial(t, addr), "?key=large&from="+strconv.FormatInt(compacted+1, 10), "")
	if f, ok := w.next(); !ok || f.Revision != compacted+1 {
		t.Errorf("the first message after the compacted revision has revision %d (received: %v), want %d",
			f.Revision, ok, compacted+1)
	}
}

func TestWatchInitial(t *testing.T) {
	_, b, addr := serveReference(t)
	w := readWatch(t, rawhttp.Dial(t, addr), "?initial=true", "")
	w.want("0:  [initial]") // an empty store sends an empty list
	b.do(put("a/1", "x"), put("b", "y"), put("a/2", "z"), put("c", "w"), del("c"))
	w.want("1: put a/1=x")
	for _, row := range []struct{ query, want string }{
		{"?initial=true", "5: put a/1=x, put a/2=z, put b=y [initial]"},
		{"?initial&prefix=a/", "5: put a/1=x, put a/2=z [initial]"},
		{"?initial&key=b&prefix=a/&key=a/1&prefix=a&key=nope", "5: put a/1=x, put a/2=z, put b=y [initial]"},
		{"?initial&start=a/2", "5: put a/2=z, put b=y [initial]"},
		{"?initial&end=a/2", "5: put a/1=x [initial]"},
		{"?initial&prefix=zz", "5:  [initial]"},
		{"?initial&events=put&prev", "5: put a/1=x, put a/2=z, put b=y [initial]"},
		{"?initial&events=delete", "5:  [initial]"},
	} {
		for _, headers := range []string{"", asSSE} {
			w := readWatch(t, rawhttp.Dial(t, addr), row.query, headers)
			w.want(row.want)
			if got := w.resp.Header.Get("Kv-Revision"); got != "5" {
				t.Errorf("Kv-Revision %s", got)
			}
			w.conn.Close()
		}
	}
	w = readWatch(t, rawhttp.Dial(t, addr), "?initial=true&key=b", "")
	w.want("5: put b=y [initial]")
	b.do(put("b", "live"))
	w.want("6: put b=live")
}

// A long list is sent in parts, and a client can resume only from the last one. Writes in between follow after all
// parts.
func TestWatchInitialInParts(t *testing.T) {
	_, b, addr := serveReference(t)
	want := map[string]string{}
	for i := range 2 * initialEntries {
		key := fmt.Sprintf("k%05d", i)
		want[key] = "v"
		b.do(put(key, "v"))
	}
	for i := range 3 {
		key := fmt.Sprint("large", i)
		want[key] = strings.Repeat("x", initialBytes-10+5*i) // an entry may be larger than a part
		b.do(put(key, want[key]))
	}
	revision := b.Changes().Revision()
	for try := range 2 { // the first client leaves in the middle
		w := readWatch(t, rawhttp.Dial(t, addr), "?initial=true", asSSE)
		b.do(put("k00000", "later"), put("zz", "new"))
		got := map[string]string{}
		last := ""
		for part := 0; ; part++ {
			f, ok := w.next()
			if !ok {
				t.Fatalf("the stream ended before part %d, want the whole list", part)
			}
			if !f.Initial || f.Revision != revision {
				t.Fatalf("part %d has initial %v and revision %d, want true and %d",
					part, f.Initial, f.Revision, revision)
			}
			if len(f.Events) == 0 || len(f.Events) > initialEntries {
				t.Fatalf("part %d has %d events, want between 1 and %d", part, len(f.Events), initialEntries)
			}
			for _, e := range f.Events {
				if e.Entry.Key <= last || e.Type != api.EventPut || e.Prev != nil {
					t.Fatalf("the event after the key %q is %+v, want a put of a later key without prev", last, e)
				}
				last = e.Entry.Key
				got[e.Entry.Key] = string(e.Entry.Value)
			}
			if try == 0 && part == 1 {
				w.conn.Close() // there was no ID yet, so the client starts over
				revision = b.Changes().Revision()
				want["k00000"], want["zz"] = "later", "new"
				break
			}
			if !f.More {
				break
			}
		}
		if try == 0 {
			continue
		}
		for key := range want {
			if got[key] != want[key] {
				t.Errorf("the initial value of %s is %.20q, want %.20q", key, got[key], want[key])
			}
		}
		if len(got) != len(want) {
			t.Errorf("%d entries, want %d", len(got), len(want))
		}
		w.want(fmt.Sprintf("%d: put k00000=later", revision+1), fmt.Sprintf("%d: put zz=new", revision+2))
	}
}

// Like exports, long lists each hold a clone of the state, so their number is limited. Short lists do not.
func TestWatchInitialIsBounded(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	for i := range 4 {
		b.do(put(fmt.Sprint("k", i), strings.Repeat("x", initialBytes/2)))
	}
	b.do(put("z", "1"))
	addr := serveTest(t, h)
	exports := &h.Handler.(*httpAPI).exports
	exports.Used.Store(int64(testLimits().MaxExports))
	if a := rawhttp.Exchange(t, addr, "GET", "/v1/watch?initial=true", "", ""); a.Status != 429 || a.Header.Get("Retry-After") == "" {
		t.Errorf("a long list: %d %s", a.Status, a.Body)
	}
	w := readWatch(t, rawhttp.Dial(t, addr), "?initial=true&prefix=z", "")
	w.want("5: put z=1 [initial]")
	exports.Used.Store(0)
	w = readWatch(t, rawhttp.Dial(t, addr), "?initial=true", "")
	for f, ok := w.next(); ok && f.More; {
		f, ok = w.next()
	}
	b.do(put("z", "2"))
	w.want("6: put z=2")
	if n := exports.Used.Load(); n != 0 {
		t.Errorf("%d slots are in use while a list is being sent", n)
	}
}

// watchPipe starts a watch on an unbuffered connection, inside a synctest bubble. finished is closed when the handler
// has returned.
func watchPipe(t *testing.T, h http.Handler, query, headers string) (w *watchReader, finished chan struct{}) {
	finished = make(chan struct{})
	c := pipeServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(finished)
		h.ServeHTTP(w, r)
	}))
	c.SetDeadline(time.Now().Add(time.Hour)) // turns a hang into a failure
	return readWatch(t, c, query, headers), finished
}

func TestWatchProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		b.do(put("a", "1"))
		w, _ := watchPipe(t, h, "?key=a&progress=10s", asSSE)
		start := time.Now()
		at := func(d time.Duration) {
			t.Helper()
			if got := time.Since(start); got != d {
				t.Errorf("arrived after %v, want %v", got, d)
			}
		}
		w.want("1:  [progress]")
		at(10 * time.Second)
		time.Sleep(4 * time.Second)        // part of the progress interval
		b.do(put("b", "1"), put("b", "2")) // events that the watch does not select are not activity
		w.want("3:  [progress]")
		at(20 * time.Second)
		time.Sleep(9 * time.Second) // most of the progress interval
		b.do(put("a", "2"))
		w.want("4: put a=2") // restarts the interval
		at(29 * time.Second)
		w.want("4:  [progress]", "4:  [progress]")
		at(49 * time.Second)
		b.Hub.Close()
		w.wantEnd()
	})
}

// Progress messages must not make a client believe that it is up to date.
func TestWatchEndsOnUnavailableMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		b.do(put("a", "1"))
		w, _ := watchPipe(t, h, "?key=a&progress=10s", asSSE)
		stale, _ := watchPipe(t, h, "?key=a&consistency=stale", asSSE)
		b.Trouble.Store(errs.Outdated)
		w.wantEnd()
		if a := ask(t, h, "GET", "/v1/watch", ""); a.Status != 503 {
			t.Errorf("a new watch: %d", a.Status)
		}
		b.do(put("a", "2"))
		stale.want("2: put a=2")
		b.Hub.Close()
	})
}

// A progress message must not overtake changes that have not been sent.
func TestWatchProgressBehindEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		w, _ := watchPipe(t, h, "?progress=100ms", "")
		for i := range 20 {
			b.do(put("a", strings.Repeat("x", streamPiece)+strconv.Itoa(i))) // stuck in the pipe
		}
		time.Sleep(5 * time.Second) // the client does not read
		for i := range 20 {
			if f, ok := w.next(); !ok || f.Revision != int64(i+1) || f.Progress {
				t.Fatalf("message %d: %.60q", i, f.data)
			}
		}
		w.want("20:  [progress]")
		b.Hub.Close()
		w.wantEnd()
	})
}

// FuzzWatchRequest checks that a watch or long poll is either served or rejected with a 4xx, whatever its query and
// headers contain.
func FuzzWatchRequest(f *testing.F) {
	for _, q := range []string{"prefix=a", "key=a&from=1", "start=a&end=b&initial=true", "from=-1",
		"from=9223372036854775807&prefix=", "progress=1s&prev=true&prefix=a",
		"key=%ff%00&events=put,delete", "events=&key=a", "progress=1ns&key=a", "prefix=a&prefix=b&key=c"} {
		for _, id := range []string{"", "1", "2", "3", "999", "-1", "x", "9223372036854775807", "01", "1.5", "\x00"} {
			f.Add(q, id, "text/event-stream", "wait=1")
		}
	}
	f.Fuzz(func(t *testing.T, query, lastID, accept, prefer string) {
		h, b := newReferenceAPI(t, testLimits())
		b.do(put("a", "1"), put("b", "2"))
		b.Hub.Close() // streams end when everything has been sent
		for _, target := range []string{"/v1/watch", "/v1/kv/a"} {
			r := httptest.NewRequest(http.MethodGet, target, nil)
			r.URL.RawQuery, r.RequestURI = query, target+"?"+query
			ctx, cancel := context.WithCancel(context.Background())
			cancel() // so that nothing waits
			r = r.WithContext(ctx)
			r.Header["Last-Event-Id"], r.Header["Accept"], r.Header["Prefer"] = []string{lastID}, []string{accept}, []string{prefer}
			r.Header["If-None-Match"] = []string{`"1"`}
			w := httptest.NewRecorder()
			h.ServeHTTP(w, r)
			if w.Code == 500 || w.Code < 200 {
				t.Errorf("%s?%s with id %q: %d %s", target, query, lastID, w.Code, w.Body)
			}
			for line := range strings.Lines(w.Body.String()) {
				if data, ok := strings.CutPrefix(line, "data: "); ok && !json.Valid([]byte(data)) {
					t.Errorf("%s?%s sends %q", target, query, line)
				}
			}
		}
		if n := h.inFlight.Load(); n != 0 {
			t.Errorf("%d slots are still in use", n)
		}
	})
}

func TestCompactionWhileSubscribing(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	b.do(put("a", "1"), put("a", "2"))
	b.OnSubscribe = func() error {
		b.do(kv.Command{Op: kv.OpDropHistory, Revision: 1})
		return nil
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // ends the stream if there is one
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/v1/watch?from=1", nil))
	if w.Code != http.StatusGone {
		t.Errorf("got %d %s", w.Code, w.Body)
	}
}

// If the hub is full after a long replay, the client learns where to resume, and its slot is released.
func TestReplayWithoutWatcher(t *testing.T) {
	var slots *fairshare.Slots
	h, b := newSecured(t, zap.NewNop(), func(a *access.Access) { slots = &a.Watches })
	b.do(put("k", strings.Repeat("x", nearBytes)), put("later", "")) // revisions 4 and 5
	b.OnSubscribe = func() error { return errs.TooManyWatches }
	w := readWatch(t, rawhttp.Dial(t, serveTest(t, h)), "?from=4", asRoot+asSSE)
	w.next()
	w.want("4:  [overflow]")
	w.wantEnd()
	if used := slots.Used.Load(); used != 0 {
		t.Errorf("%d slots are still in use", used)
	}
}

// An idle client learns the revision as soon as it could no longer resume from the last one that it knows.
func TestWatchProgressAfterCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		w, _ := watchPipe(t, h, "?key=a&progress=10s", asSSE)
		plain, _ := watchPipe(t, h, "?key=a", asSSE)
		start := time.Now()
		b.do(put("b", "1"), put("b", "2"), kv.Command{Op: kv.OpDropHistory, Revision: 1})
		w.want("2:  [progress]")
		if took := time.Since(start); took > 0 {
			t.Errorf("arrived after %v", took)
		}
		synctest.Wait()
		b.do(put("a", "1"))
		plain.want("3: put a=1") // this client has not requested progress
	})
}

// A watch ends when its client leaves, even if the request has a body and no key changes.
func TestWatchWithBodyEnds(t *testing.T) {
	h, _ := newReferenceAPI(t, testLimits())
	for _, rest := range []string{"Content-Length: 2\r\n\r\n{}", "Transfer-Encoding: chunked\r\n\r\n", "Content-Length: 2\r\n\r\n"} {
		var started, ended atomic.Bool
		c := rawhttp.Dial(t, serveTest(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer ended.Store(true)
			started.Store(true)
			h.ServeHTTP(w, r)
		})))
		c.Send("GET /v1/watch?prefix=idle HTTP/1.1\r\nHost: pontoon\r\n" + rest)
		poll.Until(t, "the watch to start", started.Load)
		c.Close()
		poll.Until(t, "the watch to end", ended.Load)
	}
}
