package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"pgregory.net/rapid"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/rawhttp"
)

// failer has the common methods of testing.TB and rapid.T.
type failer interface {
	Helper()
	Fatalf(format string, args ...any)
}

// ask sends one request without a network. The headers have the form "Name: value".
func ask(t failer, h http.Handler, method, target, body string, headers ...string) rawhttp.Response {
	t.Helper()
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		r.Header.Add(name, value)
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return rawhttp.Response{Status: w.Code, Header: w.Header(), Body: w.Body.String()}
}

// askJSON is ask with an Accept that allows JSON errors. It checks the status.
func askJSON(t failer, h http.Handler, method, target, body string, status int, into any, headers ...string) rawhttp.Response {
	t.Helper()
	a := ask(t, h, method, target, body, append(headers, "Accept: application/json")...)
	if a.Status != status {
		t.Fatalf("%s %s: %d %s; want %d", method, target, a.Status, a.Body, status)
	}
	if into != nil {
		dec := json.NewDecoder(strings.NewReader(a.Body))
		if err := dec.Decode(into); err != nil {
			t.Fatalf("%s %s: %v in %s", method, target, err, a.Body)
		}
	}
	return a
}

// fill puts each key at its own revision. The values are "v:" + key.
func fill(b *referenceBackend, keys ...string) {
	for _, k := range keys {
		b.do(kv.Command{Op: kv.OpPut, Key: k, Value: []byte("v:" + k)})
	}
}

// pageText returns a page as one line.
func pageText(l *api.List) string {
	var b strings.Builder
	fmt.Fprintf(&b, "r%d n%d", l.Revision, l.Count)
	for i := range l.Items {
		fmt.Fprintf(&b, " %q", l.Items[i].Key)
		if l.Items[i].Value != nil {
			fmt.Fprintf(&b, "=%q", l.Items[i].Value)
		}
	}
	for _, p := range l.Prefixes {
		fmt.Fprintf(&b, " %q*", p)
	}
	for _, p := range l.PrefixesB64 {
		fmt.Fprintf(&b, " b64:%q*", p)
	}
	if l.Next != "" {
		b.WriteString(" more")
	}
	return b.String()
}

func TestList(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	fill(b, "a/1", "a/b/1", "a/b/2", "a/c/1", "b", "c", "\xff/1", "\xff/2")
	b.do(kv.Command{Op: kv.OpDelete, Key: "c"}) // revision 9
	for _, row := range []struct{ query, want string }{
		{"keys", `r9 n7 "a/1" "a/b/1" "a/b/2" "a/c/1" "b" "\xff/1" "\xff/2"`},
		{
			"",
			`r9 n7 "a/1"="v:a/1" "a/b/1"="v:a/b/1" "a/b/2"="v:a/b/2" "a/c/1"="v:a/c/1" "b"="v:b" "\xff/1"="v:\xff/1" "\xff/2"="v:\xff/2"`,
		},
		{"prefix=&keys=true", `r9 n7 "a/1" "a/b/1" "a/b/2" "a/c/1" "b" "\xff/1" "\xff/2"`},
		{"prefix=b", `r9 n1 "b"="v:b"`},
		{"prefix=a/b/", `r9 n2 "a/b/1"="v:a/b/1" "a/b/2"="v:a/b/2"`},
		{"prefix=x", `r9 n0`},
		{"prefix=%FF&keys", `r9 n2 "\xff/1" "\xff/2"`},
		{"start=a/b/2&keys", `r9 n5 "a/b/2" "a/c/1" "b" "\xff/1" "\xff/2"`},
		{"start=a/b/2&end=b&keys", `r9 n2 "a/b/2" "a/c/1"`},
		{"end=a/b/2&keys", `r9 n2 "a/1" "a/b/1"`},
		{"prefix=a/&keys&reverse", `r9 n4 "a/c/1" "a/b/2" "a/b/1" "a/1"`},
		{"prefix=a/&keys&reverse=false&limit=4", `r9 n4 "a/1" "a/b/1" "a/b/2" "a/c/1"`},
		{"prefix=a/&keys&limit=3", `r9 n4 "a/1" "a/b/1" "a/b/2" more`},
		{"prefix=a/&keys&delimiter=/", `r9 n4 "a/1" "a/b/"* "a/c/"*`},
		{"prefix=a/&keys&delimiter=/&limit=2", `r9 n4 "a/1" "a/b/"* more`},
		{"prefix=a/&keys&delimiter=/&reverse&limit=2", `r9 n4 "a/c/"* "a/b/"* more`},
		{"delimiter=/&keys", `r9 n7 "b" "a/"* b64:"\xff/"*`},
		{"start=a&end=b&delimiter=/&keys", `r9 n4 "a/"*`},
		{"count", `r9 n7`},
		{"count=true&prefix=a/", `r9 n4`},
		{"count=true&revision=2", `r2 n2`},
		{"count=false&keys=false&prefix=b", `r9 n1 "b"="v:b"`},
		{"revision=6&prefix=c", `r6 n1 "c"="v:c"`},
		{"revision=5&keys", `r5 n5 "a/1" "a/b/1" "a/b/2" "a/c/1" "b"`},
		{"min_revision=9&prefix=b&consistency=stale&timeout=1s", `r9 n1 "b"="v:b"`},
	} {
		var l api.List
		a := askJSON(t, h, "GET", "/v1/kv?"+row.query, "", 200, &l)
		if got := pageText(&l); got != row.want {
			t.Errorf("%s:\ngot  %s\nwant %s", row.query, got, row.want)
		}
		if l.Items == nil || l.Prefixes == nil {
			t.Errorf("%s: a list is null in %s", row.query, a.Body)
		}
		if got := a.Header.Get("Kv-Revision"); got != strconv.FormatInt(l.Revision, 10) {
			t.Errorf("%s: Kv-Revision %q", row.query, got)
		}
		if got, want := a.Header.Get("Content-Length"), strconv.Itoa(len(a.Body)); got != want {
			t.Errorf("%s: Content-Length %q, want %s", row.query, got, want)
		}
		if (a.Header.Get("Link") != "") != (l.Next != "") {
			t.Errorf("%s: next %q, Link %q", row.query, l.Next, a.Header.Get("Link"))
		}
		if a.Header.Get("Content-Type") != "application/json" || a.Header.Get("X-Content-Type-Options") != "nosniff" ||
			a.Header.Get("Vary") != "Accept" {
			t.Errorf("%s: headers %v", row.query, a.Header)
		}
		head := ask(t, h, "HEAD", "/v1/kv?"+row.query, "", "Accept: application/json")
		if head.Status != 200 || head.Body != "" || !maps.EqualFunc(head.Header, a.Header, slices.Equal) {
			t.Errorf("%s: HEAD %d %v %q; GET %v", row.query, head.Status, head.Header, head.Body, a.Header)
		}
	}
}

func TestListOfEmptyStore(t *testing.T) {
	h, _ := newReferenceAPI(t, testLimits())
	if a := ask(t, h, "GET", "/v1/kv", ""); a.Body != `{"revision":0,"count":0,"items":[],"prefixes":[]}`+"\n" {
		t.Error(a.Body)
	}
}

func TestListErrors(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	fill(b, "a", "b", "c", "d")
	var page api.List
	askJSON(t, h, "GET", "/v1/kv?limit=1&prefix=", "", 200, &page)
	next := page.Next
	future := (&listCursor{revision: 99, query: queryHash(&kv.Query{}), last: "a"}).encode()
	for _, row := range []struct {
		query, detail string
		status        int
		code          api.Code
	}{
		{"limit=0", "must be between 1 and 10000", 400, api.CodeBadRequest},
		{"limit=10001", "must be between 1 and 10000", 400, api.CodeBadRequest},
		{"prefix=a&start=a", "prefix and start or end cannot be combined", 400, api.CodeBadRequest},
		{"start=b&end=b", "no key can lie between", 400, api.CodeBadRequest},
		{"all=true", `unknown query option "all"`, 400, api.CodeBadRequest},
		{"atomic=true", `unknown query option "atomic"`, 400, api.CodeBadRequest},
		{"count&limit=5", "limit cannot be combined with count", 400, api.CodeBadRequest},
		{"count&keys", "keys cannot be combined with count", 400, api.CodeBadRequest},
		{"count&reverse", "reverse cannot be combined with count", 400, api.CodeBadRequest},
		{"count&delimiter=/", "delimiter cannot be combined with count", 400, api.CodeBadRequest},
		{"count&after=" + next, "after cannot be combined with count", 400, api.CodeBadRequest},
		{"delimiter=", "must be 1 to 64 bytes", 400, api.CodeBadRequest},
		{"delimiter=" + strings.Repeat("/", 65), "must be 1 to 64 bytes", 400, api.CodeBadRequest},
		{"prefix=" + strings.Repeat("k", 4097), "at most 4096 bytes", 400, api.CodeBadRequest},
		{"revision=0", "whole number from 1", 400, api.CodeBadRequest},
		{"revision=5", "revision 5, the store is at 4", 400, api.CodeFutureRevision},
		{"after=", "the value of `next`", 400, api.CodeBadRequest},
		{"after=x", "option after: invalid cursor", 400, api.CodeBadRequest},
		{"after=" + next[1:], "option after: invalid cursor", 400, api.CodeBadRequest},
		{"after=" + next + "&limit=2&limit=3", "duplicate query option limit", 400, api.CodeBadRequest},
		{"after=" + next + "&keys", "option after: the cursor is from another query", 400, api.CodeBadRequest},
		{"after=" + next + "&reverse", "option after: the cursor is from another query", 400, api.CodeBadRequest},
		{"after=" + next + "&prefix=a", "option after: the cursor is from another query", 400, api.CodeBadRequest},
		{"after=" + next + "&delimiter=/", "option after: the cursor is from another query", 400, api.CodeBadRequest},
		{"after=" + next + "&revision=3", "a cursor of revision 4 and another revision", 400, api.CodeBadRequest},
		{"after=" + next + "&min_revision=5", "a cursor of revision 4 and a later min_revision", 400, api.CodeBadRequest},
		{"after=" + future, "revision 99, the store is at 4", 400, api.CodeFutureRevision},
	} {
		a := askJSON(t, h, "GET", "/v1/kv?"+row.query, "", row.status, nil)
		p := problemOf(t, a)
		if p.Code != row.code || !strings.Contains(p.Detail, row.detail) || p.Outcome != api.OutcomeNotApplied {
			t.Errorf("the list %s fails with %s, want %s, not_applied and the detail %q",
				row.query, a.Body, row.code, row.detail)
		}
		if a.Header.Get("Link") != "" {
			t.Errorf("%s: an error with a Link", row.query)
		}
	}
	if a := ask(t, h, "GET", "/v1/kv", "", "If-None-Match: *"); a.Status != 400 || !strings.Contains(a.Body, "If-None-Match") {
		t.Errorf("If-None-Match on a list: %d %s", a.Status, a.Body)
	}
	// These options may change from page to page.
	var rest api.List
	askJSON(t, h, "GET", "/v1/kv?limit=3&timeout=1s&consistency=stale&revision=4&after="+next, "", 200, &rest)
	if got, want := pageText(&rest), `r4 n4 "b"="v:b" "c"="v:c" "d"="v:d"`; got != want {
		t.Errorf("the second page with other options is %s, want %s", got, want)
	}
}

// A member that lags behind the one that created the cursor waits before it returns the next page.
func TestCursorOfMemberAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		fill(b, "a", "b")
		ahead := (&listCursor{revision: 3, query: queryHash(&kv.Query{}), last: "a"}).encode()
		done := make(chan rawhttp.Response, 1)
		go func() { done <- ask(t, h, "GET", "/v1/kv?consistency=stale&after="+ahead, "") }()
		synctest.Wait()
		fill(b, "c")
		if a := <-done; a.Status != 200 || !strings.Contains(a.Body, `"key":"c"`) {
			t.Errorf("the page for a cursor of a later revision is %d %s, want 200 with the key c", a.Status, a.Body)
		}
	})
}

func TestListCompacted(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	fill(b, "a", "b")
	var page api.List
	askJSON(t, h, "GET", "/v1/kv?limit=1", "", 200, &page)
	compact(b)
	for _, query := range []string{"after=" + page.Next, "revision=1", "revision=1&count", "revision=1&delimiter=/"} {
		a := askJSON(t, h, "GET", "/v1/kv?"+query, "", 410, nil)
		if p := problemOf(t, a); p.Code != api.CodeRevisionCompacted || p.CompactRevision < 2 {
			t.Errorf("the list %s fails with %s, want %s with a compact_revision of at least 2",
				query, a.Body, api.CodeRevisionCompacted)
		}
	}
}

// compact writes until the first revisions have been compacted.
func compact(b *referenceBackend) {
	compactReference(b)
	b.do(del("large"))
}

// linkOf returns the URL in the header Link, or "".
func linkOf(t failer, a rawhttp.Response) string {
	t.Helper()
	link := a.Header.Get("Link")
	if link == "" {
		return ""
	}
	target, ok := strings.CutSuffix(strings.TrimPrefix(link, "<"), `>; rel="next"`)
	if !ok || link[0] != '<' || strings.ContainsAny(target, "<> \"") {
		t.Fatalf("Link %q", link)
	}
	return target
}

// The Link header preserves the client's request, whatever bytes it contains.
func TestLinkQuery(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	fill(b, `>; rel="x" +&=%`+"\xff1", `>; rel="x" +&=%`+"\xff2")
	var seen []string
	// This is not encoded, because net/http accepts it in the request line.
	for target := `/v1/kv?&&prefix=%3E;%20rel="x"+%2B%26=%25%FF&limit=1&keys&reverse&min_revision=1`; target != ""; {
		r := httptest.NewRequest("GET", "/v1/kv", nil)
		r.RequestURI = target
		_, r.URL.RawQuery, _ = strings.Cut(target, "?")
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		var page api.List
		if err := json.Unmarshal(w.Body.Bytes(), &page); err != nil || w.Code != 200 || len(page.Items) != 1 {
			t.Fatalf("GET %s returns %d %s (decoding error: %v), want 200 with one item", target, w.Code, w.Body, err)
		}
		seen = append(seen, page.Items[0].Key[len(page.Items[0].Key)-1:])
		target = linkOf(t, rawhttp.Response{Header: w.Header()})
		if target == "" {
			break
		}
		if !strings.Contains(target, "&reverse=&") || !strings.Contains(target, "min_revision=1") {
			t.Errorf("the link is %s, want it to keep reverse and min_revision=1", target)
		}
		if n := strings.Count(target, "after="); n != 1 {
			t.Errorf("the link %s has %d cursors, want 1", target, n)
		}
	}
	if !slices.Equal(seen, []string{"2", "1"}) {
		t.Errorf("the keys of the walk end with %q, want 2 and then 1", seen)
	}
}

// naiveList returns what a walk over m must return: keys, and common prefixes with a star, in order.
func naiveList(m map[string]string, o url.Values) (rows []string, count int) {
	span := record.Span{Start: o.Get("start"), End: o.Get("end")}
	if o.Has("prefix") {
		span = record.Prefix(o.Get("prefix"))
	}
	last := ""
	for _, k := range slices.Sorted(maps.Keys(m)) {
		if !span.Contains(k) {
			continue
		}
		count++
		row := fmt.Sprintf("%q=%q", k, m[k])
		if o.Has("keys") {
			row = fmt.Sprintf("%q", k)
		}
		if d := o.Get("delimiter"); d != "" {
			if i := strings.Index(k[len(o.Get("prefix")):], d); i >= 0 {
				row = fmt.Sprintf("%q*", k[:len(o.Get("prefix"))+i+len(d)])
			}
		}
		if row != last {
			rows = append(rows, row)
		}
		last = row
	}
	if o.Has("reverse") {
		slices.Reverse(rows)
	}
	return rows, count
}

// Together, all pages of a walk are the naive list of the revision at which it started, regardless of writes in
// between.
func TestWalk(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	key := rapid.StringOfN(rapid.RuneFrom([]rune{'a', 'b', '/', '\u00ff'}), 1, 4, -1)
	binary := rapid.Map(rapid.SliceOfN(rapid.SampledFrom([]byte{'a', '/', 0, 0xff}), 1, 4),
		func(b []byte) string { return string(b) })
	anyKey := rapid.OneOf(key, binary)
	rapid.Check(t, func(t *rapid.T) {
		b.do(kv.Command{Op: kv.OpDeleteRange})
		m := map[string]string{}
		write := func(into map[string]string) {
			k := anyKey.Draw(t, "key")
			if rapid.IntRange(0, 3).Draw(t, "delete") == 0 {
				b.do(kv.Command{Op: kv.OpDelete, Key: k})
				delete(into, k)
				return
			}
			v := strconv.FormatInt(b.Changes().Revision(), 10)
			b.do(kv.Command{Op: kv.OpPut, Key: k, Value: []byte(v)})
			into[k] = v
		}
		for range rapid.IntRange(0, 30).Draw(t, "writes") {
			write(m)
		}
		o := url.Values{}
		flag := func(name string) {
			if rapid.Bool().Draw(t, name) {
				o.Set(name, "true")
			}
		}
		flag("keys")
		flag("reverse")
		switch rapid.IntRange(0, 2).Draw(t, "span") {
		case 0:
			o.Set("prefix", rapid.OneOf(rapid.Just(""), anyKey).Draw(t, "prefix"))
		case 1:
			start, end := anyKey.Draw(t, "start"), anyKey.Draw(t, "end")
			if start < end {
				o.Set("start", start)
				o.Set("end", end)
			} else {
				o.Set("start", start)
			}
		}
		if rapid.Bool().Draw(t, "roll up") {
			o.Set("delimiter", rapid.SampledFrom([]string{"/", "a", "/a"}).Draw(t, "delimiter"))
		}
		limit := rapid.IntRange(1, 6).Draw(t, "limit")
		o.Set("limit", strconv.Itoa(limit))
		want, count := naiveList(m, o)
		revision := b.Changes().Revision()

		var got, items, prefixes []string
		later := maps.Clone(m)
		for target := "/v1/kv?" + o.Encode(); target != ""; {
			var page api.List
			a := ask(t, h, "GET", target, "")
			if a.Status != 200 {
				t.Fatalf("GET %s: %d %s", target, a.Status, a.Body)
			}
			if err := json.Unmarshal([]byte(a.Body), &page); err != nil {
				t.Fatalf("GET %s: %v", target, err)
			}
			if page.Revision != revision || page.Count != count {
				t.Fatalf("GET %s: revision %d, count %d; want %d, %d", target, page.Revision, page.Count, revision, count)
			}
			if n := len(page.Items) + len(page.Prefixes) + len(page.PrefixesB64); n > limit {
				t.Fatalf("%d items on a page of %d", n, limit)
			}
			for i := range page.Items {
				row := fmt.Sprintf("%q", page.Items[i].Key)
				if page.Items[i].Value != nil {
					row += fmt.Sprintf("=%q", page.Items[i].Value)
				}
				items = append(items, row)
			}
			for _, p := range page.Prefixes {
				prefixes = append(prefixes, fmt.Sprintf("%q*", p))
			}
			for _, p := range page.PrefixesB64 {
				prefixes = append(prefixes, fmt.Sprintf("%q*", p))
			}
			target = linkOf(t, a)
			if page.Next == "" {
				target = ""
			} else if !strings.HasSuffix(target, "after="+page.Next) {
				t.Fatalf("the link is %q, want it to end with after=%s", target, page.Next)
			}
			for range rapid.IntRange(0, 3).Draw(t, "writes between") {
				write(later)
			}
		}
		// Items and prefixes are returned separately, each in the order of the walk. Prefixes that are not UTF-8 are in
		// a list of their own.
		for _, row := range want {
			if !strings.HasSuffix(row, "*") {
				got = append(got, row)
			}
		}
		if !slices.Equal(items, got) {
			t.Fatalf("%s: items\n%s\nwant\n%s", o.Encode(), items, got)
		}
		want = slices.DeleteFunc(want, func(row string) bool { return !strings.HasSuffix(row, "*") })
		slices.Sort(want)
		slices.Sort(prefixes)
		if !slices.Equal(prefixes, want) {
			t.Fatalf("%s: prefixes\n%s\nwant\n%s", o.Encode(), prefixes, want)
		}
	})
}

func TestDeleteRange(t *testing.T) {
	for _, row := range []struct {
		query   string
		status  int
		deleted int64
		left    string
		detail  string
	}{
		{"prefix=a", 200, 2, `"b" "c"`, ""},
		{"start=b", 200, 2, `"a1" "a2"`, ""},
		{"end=b", 200, 2, `"b" "c"`, ""},
		{"start=a2&end=c", 200, 2, `"a1" "c"`, ""},
		{"start=&end=a2", 200, 1, `"a2" "b" "c"`, ""},
		{"prefix=x", 200, 0, `"a1" "a2" "b" "c"`, ""},
		{"prefix=a&all=false", 200, 2, `"b" "c"`, ""},
		{"all=true", 200, 4, ``, ""},
		{"all", 200, 4, ``, ""},
		{"all=true&prefix=", 200, 4, ``, ""},
		{"all=true&start=", 200, 4, ``, ""},
		{"", 400, 0, `"a1" "a2" "b" "c"`, "refusing to delete all keys"},
		{"prefix=", 400, 0, `"a1" "a2" "b" "c"`, "refusing to delete all keys"},
		{"start=", 400, 0, `"a1" "a2" "b" "c"`, "refusing to delete all keys"},
		{"all=false", 400, 0, `"a1" "a2" "b" "c"`, "refusing to delete all keys"},
		{"all=true&prefix=a", 400, 0, `"a1" "a2" "b" "c"`, "all cannot be combined"},
		{"all=true&start=a", 400, 0, `"a1" "a2" "b" "c"`, "all cannot be combined"},
		{"all=1", 400, 0, `"a1" "a2" "b" "c"`, "must be true, false or empty"},
		{"prefix=a&limit=1", 400, 0, `"a1" "a2" "b" "c"`, `unknown query option "limit"`},
		{"prefix=a&start=a", 400, 0, `"a1" "a2" "b" "c"`, "cannot be combined"},
		{"start=b&end=a", 400, 0, `"a1" "a2" "b" "c"`, "no key can lie between"},
	} {
		h, b := newReferenceAPI(t, testLimits())
		fill(b, "a1", "a2", "b", "c")
		a := ask(t, h, "DELETE", "/v1/kv?"+row.query, "", "Accept: application/json")
		if a.Status != row.status {
			t.Fatalf("the delete with %q returns %d %s, want %d", row.query, a.Status, a.Body, row.status)
		}
		if row.status == 200 {
			revision := int64(4)
			if row.deleted > 0 {
				revision = 5 // one revision for all of them
			}
			if want := fmt.Sprintf(`{"deleted":%d,"revision":%d}`+"\n", row.deleted, revision); a.Body != want {
				t.Errorf("the delete with %q returns %s, want %s", row.query, a.Body, want)
			}
			if got := a.Header.Get("Kv-Revision"); got != strconv.FormatInt(revision, 10) {
				t.Errorf("Kv-Revision of the delete with %q is %q, want %d", row.query, got, revision)
			}
		} else if p := problemOf(t, a); !strings.Contains(p.Detail, row.detail) || p.Outcome != api.OutcomeNotApplied {
			t.Errorf("the delete with %q fails with %s, want not_applied and %q", row.query, a.Body, row.detail)
		}
		var l api.List
		askJSON(t, h, "GET", "/v1/kv?keys", "", 200, &l)
		if got := strings.TrimSpace(strings.SplitN(pageText(&l)+" ", " ", 3)[2]); got != row.left {
			t.Errorf("%s: left %s, want %s", row.query, got, row.left)
		}
	}
}

func TestDeleteRangeIdempotent(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	fill(b, "a1", "a2", "b")
	first := ask(t, h, "DELETE", "/v1/kv?prefix=a", "", "Idempotency-Key: one")
	fill(b, "a3")
	again := ask(t, h, "DELETE", "/v1/kv?prefix=a&timeout=2s", "", "Idempotency-Key: one")
	const result = `{"deleted":2,"revision":4}` + "\n"
	if first.Status != 200 || first.Body != result {
		t.Errorf("the first delete returns %d %s, want 200 %s", first.Status, first.Body, result)
	}
	if got := first.Header.Get("Kv-Idempotent-Replay"); got != "" {
		t.Errorf("Kv-Idempotent-Replay of the first delete is %q, want none", got)
	}
	if first.Header.Get("Kv-Idempotency-Window") == "" {
		t.Errorf("the first response has the headers %v, want Kv-Idempotency-Window among them", first.Header)
	}
	if again.Status != 200 || again.Body != result {
		t.Errorf("the retry returns %d %s, want 200 %s", again.Status, again.Body, result)
	}
	if got := again.Header.Get("Kv-Idempotent-Replay"); got != "true" {
		t.Errorf("Kv-Idempotent-Replay of the retry is %q, want true", got)
	}
	if got := again.Header.Get("Kv-Revision"); got != "4" {
		t.Errorf("Kv-Revision of the retry is %q, want 4", got)
	}
	if other := ask(t, h, "DELETE", "/v1/kv?prefix=b", "", "Idempotency-Key: one"); other.Status != 422 {
		t.Errorf("another request under the key: %d %s", other.Status, other.Body)
	}
	if a := ask(t, h, "GET", "/v1/kv/a3", ""); a.Status != 200 {
		t.Error("the retry deleted again")
	}
}

func TestHistory(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	put := func(k, v string) { b.do(kv.Command{Op: kv.OpPut, Key: k, Value: []byte(v)}) }
	put("k", "one") // revision 1
	put("other", "x")
	put("k", "two") // 3
	b.do(kv.Command{Op: kv.OpDelete, Key: "k"})
	put("k", "three") // 5
	put("k", "\xff")
	put("other", "y") // 7
	put("one", "")
	const (
		at6 = `{"key":"k","value_b64":"/w==","create_revision":5,"mod_revision":6,"version":2}`
		at5 = `{"key":"k","value":"three","create_revision":5,"mod_revision":5,"version":1}`
		at4 = `{"key":"k","mod_revision":4,"deleted":true}`
		at3 = `{"key":"k","value":"two","create_revision":1,"mod_revision":3,"version":2}`
		at1 = `{"key":"k","value":"one","create_revision":1,"mod_revision":1,"version":1}`
	)
	for _, row := range []struct{ target, want string }{
		{"/v1/kv/k?history=1", at6},
		{"/v1/kv/k?history=2", at6 + "," + at5},
		{"/v1/kv/k?history=3", at6 + "," + at5 + "," + at4},
		{"/v1/kv/k?history=5", at6 + "," + at5 + "," + at4 + "," + at3 + "," + at1},
		{"/v1/kv/k?history=1000&consistency=stale&min_revision=3", at6 + "," + at5 + "," + at4 + "," + at3 + "," + at1},
		{"/v1/kv/one?history=1", `{"key":"one","value":"","create_revision":8,"mod_revision":8,"version":1}`},
	} {
		a := ask(t, h, "GET", row.target, "")
		if want := `{"revision":8,"compact_revision":0,"items":[` + row.want + "]}\n"; a.Status != 200 || a.Body != want {
			t.Errorf("GET %s returns %d\n%swant 200\n%s", row.target, a.Status, a.Body, want)
		}
		if a.Header.Get("Kv-Revision") != "8" || a.Header.Get("Content-Type") != "application/json" ||
			a.Header.Get("Content-Length") != strconv.Itoa(len(a.Body)) {
			t.Errorf("GET %s has the headers %v, want revision 8 and %d bytes of application/json",
				row.target, a.Header, len(a.Body))
		}
		head := ask(t, h, "HEAD", row.target, "")
		if head.Status != 200 || head.Body != "" || !maps.EqualFunc(head.Header, a.Header, slices.Equal) {
			t.Errorf("HEAD %s returns %d %v %q, want 200 with the headers of GET, %v, and no body",
				row.target, head.Status, head.Header, head.Body, a.Header)
		}
	}
	for target, status := range map[string]int{
		"/v1/kv/absent?history=5": 404, "/v1/kv/k?history=0": 400, "/v1/kv/k?history=1001": 400, "/v1/kv/k?history=": 400,
		"/v1/kv/k?history=2&revision=3": 400, "/k?history=2": 400,
	} {
		if a := ask(t, h, "GET", target, ""); a.Status != status {
			t.Errorf("GET %s returns %d %s, want %d", target, a.Status, a.Body, status)
		}
	}
	empty, _ := newReferenceAPI(t, testLimits())
	if a := ask(t, empty, "GET", "/v1/kv/k?history=1", ""); a.Status != 404 {
		t.Errorf("in an empty store: %d %s", a.Status, a.Body)
	}
}

func TestHistoryAfterCompaction(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	fill(b, "kept", "gone", "changed")
	b.do(kv.Command{Op: kv.OpDelete, Key: "gone"})
	compact(b)
	b.do(kv.Command{Op: kv.OpPut, Key: "changed", Value: []byte("new")})
	for key, want := range map[string][]string{
		"kept":    {"v:kept"},
		"changed": {"new", "v:changed"}, // the version before the oldest event
		"gone":    nil,
	} {
		a := ask(t, h, "GET", "/v1/kv/"+key+"?history=10", "")
		if want == nil {
			if a.Status != 404 {
				t.Errorf("the history of the key %q returns %d %s, want 404", key, a.Status, a.Body)
			}
			continue
		}
		var l api.History
		if err := json.Unmarshal([]byte(a.Body), &l); err != nil {
			t.Fatalf("could not decode the history of the key %q, %d %s: %v", key, a.Status, a.Body, err)
		}
		if a.Status != 200 || l.CompactRevision < 4 {
			t.Fatalf("the history of the key %q returns %d %s, want 200 with a compact_revision of at least 4",
				key, a.Status, a.Body)
		}
		var got []string
		for i := range l.Items {
			got = append(got, string(l.Items[i].Value))
		}
		if !slices.Equal(got, want) {
			t.Errorf("the history of the key %q has the values %q, want %q", key, got, want)
		}
	}
	var l api.History
	askJSON(t, h, "GET", "/v1/kv/changed?history=1", "", 200, &l)
	if len(l.Items) != 1 || string(l.Items[0].Value) != "new" {
		t.Errorf("a history limited to one version is %+v, want only the value new", l.Items)
	}
}

// Lists and histories return their slots, and wait for the store only until their deadline.
func TestListWaits(t *testing.T) {
	l := testLimits()
	h, b := newReferenceAPI(t, l)
	fill(b, "a")
	for _, target := range []string{"/v1/kv", "/v1/kv?count", "/v1/kv/a?history=1", "/v1/kv/x?history=1"} {
		for range l.MaxInFlight + 1 {
			if a := ask(t, h, "GET", target, ""); a.Status == 429 {
				t.Fatalf("%s: the slot was not released", target)
			}
		}
	}
	for _, target := range []string{"/v1/kv", "/v1/kv?count", "/v1/kv/a?history=1"} {
		a := ask(t, h, "GET", target+map[bool]string{true: "&",
			false: "?"}[strings.Contains(target, "?")]+"min_revision=9&timeout=20ms", "")
		if a.Status != 504 {
			t.Errorf("%s, a revision that is never reached: %d %s", target, a.Status, a.Body)
		}
	}
	b.Unconfirmed = errs.NoLeader
	for _, target := range []string{"/v1/kv", "/v1/kv?count", "/v1/kv/a?history=1"} {
		a := askJSON(t, h, "GET", target, "", 503, nil)
		if p := problemOf(t, a); p.Code != api.CodeNoLeader || a.Header.Get("Kv-Revision") != "" {
			t.Errorf("GET %s without a leader fails with %s and Kv-Revision %q, want %s and no revision",
				target, a.Body, a.Header.Get("Kv-Revision"), api.CodeNoLeader)
		}
	}
	b.Unconfirmed = nil
	h.inFlight.Store(int64(l.MaxInFlight))
	for _, row := range [][2]string{{"GET", "/v1/kv"}, {"GET", "/v1/kv?count"}, {"GET", "/v1/kv/a?history=1"},
		{"DELETE", "/v1/kv?prefix=a"}, {"POST", "/v1/kv"}, {"POST", "/v1/kv?atomic"}} {
		if a := ask(t, h, row[0], row[1], ""); a.Status != 429 {
			t.Errorf("%s, without a free slot: %d", row, a.Status)
		}
	}
	if a := ask(t, h, "GET", "/v1/kv", "", "Accept: application/x-ndjson"); a.Status != 429 {
		t.Errorf("an export, without a free slot: %d", a.Status)
	}
	if n := h.inFlight.Load(); n != int64(l.MaxInFlight) {
		t.Errorf("%d slots are in use, want %d", n, l.MaxInFlight)
	}
}

// A page that is read slowly holds no slot.
func TestPageHoldsNoSlot(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	fill(b, "a")
	for _, target := range []string{"/v1/kv", "/v1/kv/a?history=1"} {
		w := &slotWatcher{ResponseWriter: httptest.NewRecorder(), inFlight: h.inFlight, during: -1}
		h.ServeHTTP(w, httptest.NewRequest("GET", target, nil))
		if w.during != 0 {
			t.Errorf("%s: %d slots are in use while the response is written", target, w.during)
		}
	}
}

func TestRangeMethods(t *testing.T) {
	h, _ := newReferenceAPI(t, testLimits())
	const allow = "GET, HEAD, POST, DELETE"
	for method, status := range map[string]int{"PUT": 405, "PATCH": 405, "OPTIONS": 200} {
		if a := ask(t, h, method, "/v1/kv", "x"); a.Status != status || a.Header.Get("Allow") != allow {
			t.Errorf("%s /v1/kv returns %d with Allow %q, want %d with %q",
				method, a.Status, a.Header.Get("Allow"), status, allow)
		}
	}
}

// hooked is a backend with some of its calls replaced.
type hooked struct {
	Backend
	onPropose func(ctx context.Context, c *kv.Command) (kv.Result, error)
	onRead    func(ctx context.Context, f func(*kv.View) error, inner func(func(*kv.View) error) error) error
}

func (b *hooked) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	if b.onPropose != nil {
		return b.onPropose(ctx, c)
	}
	return b.Backend.Propose(ctx, c)
}

func (b *hooked) Read(
	ctx context.Context, o frontend.ReadOptions, kind replica.ReadKind, f func(*kv.View) error,
) error {
	inner := func(f func(*kv.View) error) error { return b.Backend.Read(ctx, o, kind, f) }
	if b.onRead != nil {
		return b.onRead(ctx, f, inner)
	}
	return inner(f)
}

// failingWriter is a client that leaves after some bytes.
type failingWriter struct {
	*httptest.ResponseRecorder
	left int
}

func (w *failingWriter) Write(p []byte) (int, error) {
	if w.left -= len(p); w.left < 0 {
		return 0, errors.New("gone")
	}
	return w.ResponseRecorder.Write(p)
}

// Encoding stops when the client has left.
func TestPageForDisconnectedClient(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	for i := range 200 {
		b.do(kv.Command{Op: kv.OpPut, Key: fmt.Sprintf("k%03d", i), Value: make([]byte, 4096)})
	}
	w := &failingWriter{httptest.NewRecorder(), 100 << 10}
	h.ServeHTTP(w, httptest.NewRequest("GET", "/v1/kv", nil))
	if w.left > 0 || w.left < -2*pieceBytes {
		t.Errorf("%d bytes were written after the client had left", -w.left)
	}
}

func BenchmarkListPage(b *testing.B) {
	h, ref := newReferenceAPI(b, testLimits())
	for i := range 2000 {
		ref.do(kv.Command{Op: kv.OpPut, Key: fmt.Sprintf("key-%04d", i), Value: make([]byte, 100)})
	}
	r := httptest.NewRequest("GET", "/v1/kv", nil)
	w := &nullWriter{h: http.Header{}}
	b.ReportAllocs()
	for b.Loop() {
		clear(w.h)
		h.ServeHTTP(w, r)
	}
}

// Counts and exports reject a new list option until they support it. Here, ttl stands in for the new option.
func TestNewListOptionIsRejected(t *testing.T) {
	for name, serve := range map[string]func(*Call) error{
		"count":  handlersOf(newListCall)(listCall.serveCount),
		"export": handlersOf(newExportCall)(exportCall.serve),
	} {
		c := &Call{api: &httpAPI{}}
		c.opt.given = optTTL
		if err := serve(c); err == nil || !strings.Contains(err.Error(), "ttl cannot be combined") {
			t.Errorf("%s returned %v, want an error that names the option", name, err)
		}
	}
}
