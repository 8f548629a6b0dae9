package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
)

func change(revision int, flags string, keys ...string) string {
	var events []string
	for _, key := range keys {
		events = append(events, fmt.Sprintf(`{"type":"put","entry":{"key":%q,"mod_revision":%d}}`, key, revision))
	}
	return fmt.Sprintf(`{"revision":%d,"events":[%s]%s}`, revision, strings.Join(events, ","), flags)
}

// A watch must resume after the last change that it returned, however a stream ends.
func TestWatchResumes(t *testing.T) {
	compacted := failsWith(api.CodeRevisionCompacted, api.OutcomeNotApplied)
	badRequest := failsWith(api.CodeBadRequest, "")
	const initial, more = `,"initial":true`, `,"initial":true,"more":true`
	for _, c := range []struct {
		name    string
		o       *WatchOptions
		members []member
		told    string   // revision and keys of each change ("!" marks an initial one), then the error
		from    []string // query options of each request
	}{
		{"the stream ends", nil,
			[]member{streams(true, change(9, "", "a", "b")), streams(true, change(12, "", "c")), compacted},
			"9:ab 12:c revision_compacted", []string{"", "from=10", "from=13"}},
		{"the stream ends before any change", nil,
			[]member{streams(true), compacted},
			"revision_compacted", []string{"", "from=8"}},
		{"a member stops responding", nil,
			[]member{streams(false, change(9, "", "a")), streams(true, change(10, "", "b")), compacted},
			"9:a 10:b revision_compacted", []string{"", "from=10", "from=11"}},
		{"progress", nil,
			[]member{streams(true, `{"revision":30,"progress":true}`), compacted},
			"revision_compacted", []string{"", "from=31"}},
		{"too slow", nil,
			[]member{streams(false, change(9, "", "a"), `{"revision":9,"overflow":true}`), compacted},
			"9:a revision_compacted", []string{"", "from=10"}},
		{"too slow, changes are no longer available", nil,
			[]member{streams(false, `{"revision":9,"compacted":true,"compact_revision":20}`)},
			"revision_compacted", []string{""}},
		{"an initial change in parts", &WatchOptions{Initial: true},
			[]member{
				streams(true, change(9, more, "a"), change(9, more, "b"), change(9, initial, "c"), change(10, "", "d")),
				badRequest,
			},
			"9:abc! 10:d bad_request", []string{"initial=true", "from=11"}},
		{"the stream ends within the initial change", &WatchOptions{Initial: true},
			[]member{
				streams(true, change(9, more, "a")), streams(true, change(10, more, "a"), change(10, initial, "b")),
				badRequest,
			},
			"10:ab! bad_request", []string{"initial=true", "initial=true", "from=11"}},
		{"another initial change", &WatchOptions{Initial: true},
			[]member{
				streams(true, change(9, initial, "a")), compacted, streams(true, change(90, initial, "b")), badRequest,
			},
			"9:a! 90:b! bad_request", []string{"initial=true", "from=10", "initial=true", "from=91"}},
		{"a gap is allowed", &WatchOptions{AllowGaps: true},
			[]member{
				streams(true, change(9, "", "a")), compacted, streams(true, change(90, more, "b")), compacted,
				streams(true, `{"revision":91,"events":[{"type":"put","entry":{"key":"a","mod_revision":9}},`+
					`{"type":"put","entry":{"key":"c","mod_revision":10}}],"initial":true}`, change(92, "", "d")),
				badRequest,
			},
			"9:a 91:c! 92:d bad_request", []string{"", "from=10", "initial=true", "initial=true", "initial=true", "from=93"}},
		{"an outage of a minute", nil,
			slices.Concat([]member{streams(true, change(9, "", "a"))}, slices.Repeat([]member{down}, 70), []member{compacted}),
			"9:a revision_compacted", nil},
		{"all members are down", nil, []member{down}, "", []string{""}},
		{"not JSON", nil,
			[]member{streams(true, "<html>")},
			"GET /v1/watch: invalid character '<' looking for beginning of value", []string{""}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				all := then(c.members...)
				cl, f := newFake(t, all, all, all)
				var told []string
				for change, err := range cl.Watch(t.Context(), Range{Prefix: "x"}, c.o) {
					if err != nil {
						if e, _ := errors.AsType[*Error](err); e != nil {
							err = e.Code
						}
						told = append(told, err.Error())
						continue
					}
					s := fmt.Sprintf("%d:", change.Revision)
					for _, e := range change.Events {
						s += e.Entry.Key
					}
					if change.Initial {
						s += "!"
					}
					told = append(told, s)
				}
				if got := strings.Join(told, " "); got != c.told {
					t.Errorf("got %q, want %q", got, c.told)
				}
				for i, want := range c.from {
					_, query, _ := strings.Cut(f.asked()[i], "?")
					got := slices.DeleteFunc(strings.Split(query, "&"), func(s string) bool {
						return s == "prefix=x" || s == "progress=2s"
					})
					if strings.Join(got, "&") != want {
						t.Errorf("request %d was %s, want %s", i, f.asked()[i], want)
					}
				}
			})
		})
	}
}

// The error of a watch comes with the revision after which a new watch can continue without skipping a change.
func TestWatchErrorHasRevision(t *testing.T) {
	rejected := failsWith(api.CodeUnauthenticated, api.OutcomeNotApplied)
	compacted := failsWith(api.CodeRevisionCompacted, api.OutcomeNotApplied)
	oneChange := streams(true, change(9, "", "a"))
	for _, c := range []struct {
		name   string
		o      *WatchOptions
		member member
		want   int64
	}{
		{"at the start", nil, rejected, 0},
		{"at the start, with From", &WatchOptions{From: 5}, rejected, 4},
		{"before any change", nil, then(streams(true), rejected), 7},
		{"after a change", nil, then(oneChange, rejected), 9},
		{"during a gap", &WatchOptions{AllowGaps: true}, then(oneChange, compacted, rejected), 9},
	} {
		synctest.Test(t, func(t *testing.T) {
			cl, _ := newFake(t, c.member)
			var revision int64
			var lastErr error
			for change, err := range cl.Watch(t.Context(), Range{}, c.o) {
				revision = change.Revision
				lastErr = err
			}
			if revision != c.want || !errors.Is(lastErr, api.CodeUnauthenticated) {
				t.Errorf("%s: the watch ended with revision %d and the error %v, want %d and %s",
					c.name, revision, lastErr, c.want, api.CodeUnauthenticated)
			}
		})
	}
}

// A watch must return a new change within 10 seconds, even if its member has stopped without closing the connection.
func TestWatchLeavesSilentMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unavailable := failsWith(api.CodeNoLeader, api.OutcomeNotApplied)
		cl, _ := newFake(t, then(streams(false), frozen), unavailable, streams(false, change(8, "", "a")))
		began := time.Now()
		for change, err := range cl.Watch(t.Context(), Range{}, nil) {
			if took := time.Since(began); err != nil || change.Revision != 8 || took > 10*time.Second {
				t.Errorf("revision %d, %v after %v", change.Revision, err, took)
			}
			break
		}
	})
}

// A slow loop must not be treated as a member that does not respond. Leaving the loop must end the
// stream.
func TestSlowWatchReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan struct{})
		cl, f := newFake(t, func(req *http.Request) (*http.Response, error) {
			context.AfterFunc(req.Context(), func() { close(ended) })
			return streams(false, change(9, "", "a"), change(10, "", "b"))(req)
		})
		for change, err := range cl.Watch(t.Context(), Range{}, nil) {
			if err != nil {
				t.Fatal(err)
			}
			if change.Revision == 10 {
				break
			}
			time.Sleep(time.Hour)
		}
		<-ended
		if asked := f.asked(); len(asked) != 1 {
			t.Errorf("requests %q", asked)
		}
	})
}

// Changes during the loop body must result in one more list. Listing must be retried while members
// are unavailable.
func TestFollow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		list := func(revision int) member { return responds(200, fmt.Sprintf(`{"revision":%d,"items":[]}`, revision)) }
		unavailable := slices.Repeat([]member{failsWith(api.CodeNoLeader, api.OutcomeNotApplied)}, 40)
		lists := then(append(unavailable, list(9), list(12), list(13))...)
		changes := streams(true, change(8, `,"initial":true`), change(9, "", "a"), change(10, "", "b"),
			change(11, "", "c"), change(12, "", "d"), change(13, "", "e"))
		watch := then(changes, failsWith(api.CodeBadRequest, ""))
		cl, _ := newFake(t, func(req *http.Request) (*http.Response, error) {
			if req.URL.Path == "/v1/watch" {
				return watch(req)
			}
			return lists(req)
		})
		var told []int64
		for l, err := range cl.Follow(t.Context(), Range{Prefix: "x"}) {
			if err != nil {
				if !errors.Is(err, api.CodeBadRequest) {
					t.Error(err)
				}
				break
			}
			told = append(told, l.Revision)
		}
		if !slices.Equal(told, []int64{9, 12, 13}) {
			t.Errorf("got lists of revisions %d", told)
		}
	})
}

func TestFollowStartsDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		up := then(streams(false, change(8, `,"initial":true`)), responds(200, `{"revision":8}`))
		cl, _ := newFake(t, downFor(time.Minute, up))
		for list, err := range cl.Follow(t.Context(), Range{Prefix: "x"}) {
			if err != nil || list.Revision != 8 {
				t.Errorf("got %v, %v", list, err)
			}
			return
		}
		t.Error("Follow returned nothing")
	})
}

// The pause grows while a member sends only some of the keys, because each attempt reads all of them again.
func TestInterruptedLists(t *testing.T) {
	firstPage := responds(200, `{"revision":8,"items":[{"key":"a"}],"next":"a"}`)
	for name, m := range map[string]member{
		"the initial change": streams(true, change(8, `,"initial":true,"more":true`, "a")),
		"the second page": func(req *http.Request) (*http.Response, error) {
			switch {
			case req.URL.Path == "/v1/watch":
				return streams(false, change(8, `,"initial":true`))(req)
			case req.URL.Query().Has("after"):
				return down(req)
			}
			return firstPage(req)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			cl, f := newFake(t, after(time.Millisecond, m))
			ctx, cancel := context.WithCancel(t.Context()) // with a deadline, one call would keep retrying its page
			time.AfterFunc(time.Hour, cancel)
			for range cl.Follow(ctx, Range{Prefix: "x"}) {
				break // the error of ctx
			}
			starts := slices.DeleteFunc(f.asked(), func(request string) bool { return strings.Contains(request, "after=") })
			if len(starts) < 80 || len(starts) > 135 {
				t.Errorf("%s is interrupted: %d attempts in an hour, want one every 30 to 40 s", name, len(starts))
			}
		})
	}
}
