package httpapi

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/rawhttp"
	"pontoon/internal/testing/storetest"
)

// referenceBackend is a member without raft. Its members and health come from a fakeBackend, which also records calls.
type referenceBackend struct {
	*storetest.Store
	frontend.Cluster
	frontend.Health
	fake *fakeBackend
}

func newReference(t testing.TB) *referenceBackend {
	fake := &fakeBackend{}
	b := &referenceBackend{Store: storetest.New(kv.NewState()), Cluster: fake, Health: fake, fake: fake}
	b.Wall = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC).UnixMilli()
	t.Cleanup(b.Hub.Close)
	return b
}

// newReferenceAPI returns a handler with a new referenceBackend.
func newReferenceAPI(t testing.TB, l frontend.Limits) (*testAPI, *referenceBackend) {
	b := newReference(t)
	return newTestAPIOver(b, b.fake, l), b
}

// do applies commands as one batch, without HTTP.
func (b *referenceBackend) do(commands ...kv.Command) []kv.Result { return b.Apply(commands...) }

func (b *referenceBackend) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	b.fake.note("%s", commandText(c))
	return b.Store.Propose(ctx, c)
}

func (b *referenceBackend) Get(ctx context.Context, key string, o frontend.ReadOptions) (kv.Entry, int64, error) {
	b.fake.note("get %q%v", key, readText(o))
	return b.Store.Get(ctx, key, o)
}

func (b *referenceBackend) Leases(ctx context.Context, from int64, limit int, o frontend.ReadOptions) ([]replica.LeaseInfo, bool, error) {
	b.fake.note("leases %d %d%v", from, limit, readText(o))
	return b.Store.Leases(ctx, from, limit, o)
}

// httpStep is one request of a story, with the expected response.
type httpStep struct {
	call    string // "METHOD target"
	headers string // "Name: value", one per line
	body    string
	status  int
	want    []string // "Name: value" of the response; "Name:" means that it is absent
	// text is the whole body without its last line break or, with a leading ~, a part of it. If it is empty, any body
	// matches.
	text string
	code api.Code // of the error; requested with an Accept that allows JSON
}

// runStory sends the requests in order and checks all responses.
func runStory(t *testing.T, addr string, steps []httpStep) {
	t.Helper()
	for i, s := range steps {
		method, target, _ := strings.Cut(s.call, " ")
		headers := ""
		for line := range strings.Lines(s.headers) {
			headers += strings.TrimSpace(line) + "\r\n"
		}
		if s.code != "" && !strings.Contains(headers, "Accept:") {
			headers += "Accept: application/json\r\n"
		}
		a := rawhttp.Exchange(t, addr, method, target, headers, s.body)
		at := fmt.Sprintf("step %d, %s %s", i, short([]byte(s.call)), strings.TrimSpace(s.headers))
		if a.Status != s.status {
			t.Errorf("%s: status %d, want %d; body %.300s", at, a.Status, s.status, a.Body)
		}
		for _, line := range s.want {
			name, value, _ := strings.Cut(line, ":")
			if got := a.Header.Get(name); got != strings.TrimSpace(value) {
				t.Errorf("%s: header %s: %q, want %q", at, name, got, value)
			}
		}
		part, isPart := strings.CutPrefix(s.text, "~")
		if isPart && !strings.Contains(a.Body, part) || !isPart && s.text != "" && strings.TrimSuffix(a.Body, "\n") != s.text {
			t.Errorf("%s: body %.500q, want %q", at, a.Body, s.text)
		}
		if s.code == "" || method == "HEAD" {
			continue
		}
		if p := problemOf(t, a); p.Code != s.code || p.Outcome != api.OutcomeNotApplied {
			t.Errorf("%s: code %s, outcome %s, want %s, not_applied", at, p.Code, p.Outcome, s.code)
		}
	}
}
