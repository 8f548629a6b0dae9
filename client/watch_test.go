package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
)

// change returns a line of a watch stream in which the keys were written.
func change(revision int, keys ...string) string { return streamLine(revision, keys, "") }

// initialChange returns the last line of an initial list.
func initialChange(revision int, keys ...string) string {
	return streamLine(revision, keys, `,"initial":true`)
}

// initialPart returns a non-final line of an initial list.
func initialPart(revision int, keys ...string) string {
	return streamLine(revision, keys, `,"initial":true,"more":true`)
}

func streamLine(revision int, keys []string, moreFields string) string {
	var events []string
	for _, key := range keys {
		events = append(events, fmt.Sprintf(`{"type":"put","entry":{"key":%q,"mod_revision":%d}}`, key, revision))
	}
	return fmt.Sprintf(`{"revision":%d,"events":[%s]%s}`, revision, strings.Join(events, ","), moreFields)
}

// received summarizes a change that a watch has returned.
type received struct {
	revision int64
	keys     string // separated by spaces
	initial  bool
}

// receiveAll returns a watch's changes and its error code. If the error is not an *Error, failure is the error's text.
func receiveAll(watch iter.Seq2[api.Change, error]) (changes []received, failure string) {
	for change, err := range watch {
		if err != nil {
			if e, _ := errors.AsType[*Error](err); e != nil {
				err = cmp.Or(e.Code, "no code")
			}
			failure += err.Error() // a second error fails the comparison
			continue
		}
		var keys []string
		for _, e := range change.Events {
			keys = append(keys, e.Entry.Key)
		}
		changes = append(changes, received{change.Revision, strings.Join(keys, " "), change.Initial})
	}
	return changes, failure
}

// A watch must resume after the last change that it returned, however a stream ends.
func TestWatchResumes(t *testing.T) {
	compacted := failsWith(api.CodeRevisionCompacted, api.OutcomeNotApplied)
	badRequest := failsWith(api.CodeBadRequest, "")
	for name, c := range map[string]struct {
		options     *WatchOptions
		responses   []member // to successive requests
		wantChanges []received
		wantError   string
		wantQueries []string // of the first requests
	}{
		"the stream ends": {
			responses:   []member{streamsAndEnds(change(9, "a", "b")), streamsAndEnds(change(12, "c")), compacted},
			wantChanges: []received{{revision: 9, keys: "a b"}, {revision: 12, keys: "c"}},
			wantError:   "revision_compacted",
			wantQueries: []string{"", "from=10", "from=13"},
		},
		"the stream ends before any change": {
			responses:   []member{streamsAndEnds(), compacted},
			wantError:   "revision_compacted",
			wantQueries: []string{"", "from=8"},
		},
		"the stream ends before the changes since a revision": {
			options:     &WatchOptions{From: 3},
			responses:   []member{streamsAndEnds(), compacted},
			wantError:   "revision_compacted",
			wantQueries: []string{"from=3", "from=3"},
		},
		"the stream ends within a change": {
			responses:   []member{streamsAndEnds(change(9, "a"), `{"revision":10,"events":[{"entry":{"key":"b"`), compacted},
			wantChanges: []received{{revision: 9, keys: "a"}},
			wantError:   "revision_compacted",
			wantQueries: []string{"", "from=10"},
		},
		"a member stops responding within a change": {
			responses:   []member{streamsAndWaits(change(9, "a"), `{"revision":10,"events":[{"entry":{"key":"b"`), compacted},
			wantChanges: []received{{revision: 9, keys: "a"}},
			wantError:   "revision_compacted",
			wantQueries: []string{"", "from=10"},
		},
		"a member stops responding": {
			responses:   []member{streamsAndWaits(change(9, "a")), streamsAndEnds(change(10, "b")), compacted},
			wantChanges: []received{{revision: 9, keys: "a"}, {revision: 10, keys: "b"}},
			wantError:   "revision_compacted",
			wantQueries: []string{"", "from=10", "from=11"},
		},
		"progress": {
			responses:   []member{streamsAndEnds(`{"revision":30,"progress":true}`), compacted},
			wantError:   "revision_compacted",
			wantQueries: []string{"", "from=31"},
		},
		"too slow": {
			responses:   []member{streamsAndWaits(change(9, "a"), `{"revision":9,"overflow":true}`), compacted},
			wantChanges: []received{{revision: 9, keys: "a"}},
			wantError:   "revision_compacted",
			wantQueries: []string{"", "from=10"},
		},
		"too slow, changes are no longer available": {
			responses:   []member{streamsAndWaits(`{"revision":9,"compacted":true,"compact_revision":20}`)},
			wantError:   "revision_compacted",
			wantQueries: []string{""},
		},
		"an initial change in parts": {
			options: &WatchOptions{Initial: true},
			responses: []member{
				streamsAndEnds(initialPart(9, "a"), initialPart(9, "b"), initialChange(9, "c"), change(10, "d")),
				badRequest,
			},
			wantChanges: []received{{revision: 9, keys: "a b c", initial: true}, {revision: 10, keys: "d"}},
			wantError:   "bad_request",
			wantQueries: []string{"initial=true", "from=11"},
		},
		"the stream ends within the initial change": {
			options: &WatchOptions{Initial: true},
			responses: []member{
				streamsAndEnds(initialPart(9, "a")),
				streamsAndEnds(initialPart(10, "a"), initialChange(10, "b")),
				badRequest,
			},
			wantChanges: []received{{revision: 10, keys: "a b", initial: true}},
			wantError:   "bad_request",
			wantQueries: []string{"initial=true", "initial=true", "from=11"},
		},
		"another initial change": {
			options: &WatchOptions{Initial: true},
			responses: []member{
				streamsAndEnds(initialChange(9, "a")),
				compacted,
				streamsAndEnds(initialChange(90, "b")),
				badRequest,
			},
			wantChanges: []received{{revision: 9, keys: "a", initial: true}, {revision: 90, keys: "b", initial: true}},
			wantError:   "bad_request",
			wantQueries: []string{"initial=true", "from=10", "initial=true", "from=91"},
		},
		"a gap is allowed": {
			options: &WatchOptions{AllowGaps: true},
			responses: []member{
				streamsAndEnds(change(9, "a")),
				compacted,
				streamsAndEnds(initialPart(90, "b")),
				compacted,
				streamsAndEnds(`{"revision":91,"events":[{"type":"put","entry":{"key":"a","mod_revision":9}},`+
					`{"type":"put","entry":{"key":"c","mod_revision":10}}],"initial":true}`, change(92, "d")),
				badRequest,
			},
			wantChanges: []received{
				{revision: 9, keys: "a"},
				{revision: 91, keys: "c", initial: true}, // a has not changed since revision 9
				{revision: 92, keys: "d"},
			},
			wantError:   "bad_request",
			wantQueries: []string{"", "from=10", "initial=true", "initial=true", "initial=true", "from=93"},
		},
		"an outage of a minute": {
			responses: slices.Concat(
				[]member{streamsAndEnds(change(9, "a"))},
				slices.Repeat([]member{down}, 70),
				[]member{compacted},
			),
			wantChanges: []received{{revision: 9, keys: "a"}},
			wantError:   "revision_compacted",
		},
		"all members are down": {
			responses:   []member{down},
			wantError:   "no code", // there is no response
			wantQueries: []string{""},
		},
		"not JSON": {
			responses:   []member{streamsAndEnds("<html>")},
			wantError:   "GET /v1/watch: jsontext: invalid character '<' at start of value",
			wantQueries: []string{""},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				all := then(c.responses...)
				cl, f := newFake(t, all, all, all)
				changes, failure := receiveAll(cl.Watch(t.Context(), Range{Prefix: "x"}, c.options))
				if !slices.Equal(changes, c.wantChanges) || failure != c.wantError {
					t.Errorf("the watch returned %+v and the error %q, want %+v and %q",
						changes, failure, c.wantChanges, c.wantError)
				}
				for i, want := range c.wantQueries {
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
	oneChange := streamsAndEnds(change(9, "a"))
	for _, c := range []struct {
		name   string
		o      *WatchOptions
		member member
		want   int64
	}{
		{"at the start", nil, rejected, 0},
		{"at the start, with From", &WatchOptions{From: 5}, rejected, 4},
		{"before any change", nil, then(streamsAndEnds(), rejected), 7},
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
		cl, _ := newFake(t, then(streamsAndWaits(), frozen), unavailable, streamsAndWaits(change(8, "a")))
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
			return streamsAndWaits(change(9, "a"), change(10, "b"))(req)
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
