//go:build long

package httpapi

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend/importer"
	"pontoon/internal/testing/rawhttp"
)

// A slow client gets an export at one revision, regardless of concurrent writes, over both protocols and long after its
// deadline.
func TestExportWhileWriting(t *testing.T) {
	t.Parallel()
	h, b := newReferenceAPI(t, testLimits())
	const keys = 500
	for i := range keys {
		b.do(kv.Command{Op: kv.OpPut, Key: fmt.Sprintf("k%04d", i), Value: make([]byte, 20_000)})
	}
	addr := serveTest(t, h)
	for _, client := range []*http.Client{{Transport: &http.Transport{}}, rawhttp.HTTP2Client(t)} {
		revision := b.Changes().Revision()
		r, err := http.NewRequest("GET", "http://"+addr+"/v1/kv?timeout=100ms", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Accept", "application/x-ndjson")
		resp, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		in := bufio.NewReader(resp.Body)
		first, err := in.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		for i := range keys {
			b.do(kv.Command{Op: kv.OpPut, Key: fmt.Sprintf("k%04d", i), Value: []byte("new")},
				kv.Command{Op: kv.OpPut, Key: fmt.Sprintf("n%04d", i)})
		}
		time.Sleep(150 * time.Millisecond) // longer than the timeout
		lines, trailer := exportLines(t, in)
		if want := fmt.Sprintf(`{"end":true,"items":%d,"revision":%d}`, len(lines)+1, revision); trailer != want {
			t.Errorf("trailer %s, want %s", trailer, want)
		}
		if n := strconv.FormatInt(revision, 10); resp.Header.Get("Kv-Revision") != n {
			t.Errorf("%v, want Kv-Revision %s", resp.Header, n)
		}
		for _, line := range append(lines, first) {
			var e api.Entry
			if err := e.UnmarshalJSON([]byte(line)); err != nil || e.ModRevision > revision {
				t.Fatalf("%v, %+v in an export of revision %d", err, e, revision)
			}
		}
		resp.Body.Close()
		client.CloseIdleConnections()
	}
}

// Importing an export restores the store, including binary keys and values, and in several chunks.
func TestImportOfExport(t *testing.T) {
	t.Parallel()
	from, a := newReferenceAPI(t, testLimits())
	to, b := newReferenceAPI(t, testLimits())
	anyBytes := rapid.OneOf(rapid.SliceOfN(rapid.Byte(), 0, 20),
		rapid.Map(rapid.String(), func(s string) []byte { return []byte(s) }))
	rapid.Check(t, func(t *rapid.T) {
		a.do(kv.Command{Op: kv.OpDeleteRange})
		b.do(kv.Command{Op: kv.OpDeleteRange})
		for range rapid.IntRange(0, 20).Draw(t, "keys") {
			key := string(anyBytes.Filter(func(k []byte) bool { return len(k) > 0 }).Draw(t, "key"))
			a.do(kv.Command{Op: kv.OpPut, Key: key, Value: slices.Repeat(anyBytes.Draw(t, "value"),
				rapid.SampledFrom([]int{1, 1, 1, 2000}).Draw(t, "times"))})
		}
		export := ask(t, from, "GET", "/v1/kv", "", acceptNDJSON)
		query := rapid.SampledFrom([]string{"", "?mode=create", "?atomic"}).Draw(t, "query")
		if query == "?atomic" && len(export.Body) > 4<<20 {
			query = ""
		}
		if imported := ask(t, to, "POST", "/v1/kv"+query, export.Body); imported.Status != 200 {
			t.Fatalf("the import%s returned %d %s, want 200", query, imported.Status, imported.Body)
		}
		if got, want := stateOf(b), stateOf(a); !maps.Equal(got, want) {
			t.Fatalf("imported %q, exported %q", got, want)
		}
	})
}

// The store forgets what it receives, so this test shows that an import of many lines holds only one chunk.
func TestImportMany(t *testing.T) {
	const lines = 200_000
	_, b := newReferenceAPI(t, testLimits())
	revision, ops := int64(0), 0
	h := newTestAPIOver(&hooked{Backend: b, onPropose: func(_ context.Context, c *kv.Command) (kv.Result, error) {
		revision += int64(len(c.Txn.Then))
		ops = max(ops, len(c.Txn.Then))
		return kv.Result{Revision: revision, Txn: &kv.TxnResult{Succeeded: true, Put: int64(len(c.Txn.Then))}}, nil
	}}, b.fake, testLimits())
	r := httptest.NewRequest("POST", "/v1/kv", &repeatReader{n: lines})
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	if want := fmt.Sprintf(`{"put":%d,"deleted":0,"skipped":0,"revision":%d}`+"\n", lines, lines); w.Code != 200 ||
		w.Body.String() != want || ops != importer.MaxChunkLines {
		t.Errorf("the import returned %d %q with chunks of up to %d lines, want 200 %q with chunks of %d",
			w.Code, w.Body, ops, want, importer.MaxChunkLines)
	}
}

// exportLines reads an export, and fails the test if it is incomplete.
func exportLines(t failer, r io.Reader) ([]string, string) {
	t.Helper()
	var lines []string
	s := bufio.NewScanner(r)
	s.Buffer(nil, 16<<20)
	for s.Scan() {
		lines = append(lines, s.Text())
	}
	if err := s.Err(); err != nil {
		t.Fatalf("after %d lines: %v", len(lines), err)
	}
	if len(lines) == 0 || !strings.HasPrefix(lines[len(lines)-1], `{"end":true,`) {
		t.Fatalf("%d lines and no trailer", len(lines))
	}
	return lines[:len(lines)-1], lines[len(lines)-1]
}

func stateOf(b *referenceBackend) map[string]string {
	b.RLock()
	defer b.RUnlock()
	m := map[string]string{}
	b.State.Ascend("", func(e record.Entry) bool {
		m[e.Key] = string(e.Value)
		return true
	})
	return m
}
