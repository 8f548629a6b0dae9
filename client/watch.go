package client

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"pontoon/api"
)

// watchProgress is how often an idle member sends a message. If three of them are missing, the
// member has stopped or is unreachable.
const watchProgress = 2 * time.Second

// watchBufferBytes is how much a watch reads at a time. The decoder alone would read 4 KiB.
const watchBufferBytes = 32 << 10

// maxListDelay is the longest pause after a member has sent only some of the keys. The next attempt starts over.
const maxListDelay = 30 * time.Second

// WatchOptions specify where a watch starts, and what it returns.
type WatchOptions struct {
	// Initial makes the watch start with one change that contains all existing keys, and has its
	// field Initial set. Such a change can also come later, if changes in between are no longer
	// available; it then replaces everything that was returned before.
	Initial bool
	From    int64 // first revision to return; the default is the next one
	// ClusterID is the cluster to which From belongs, from an earlier [api.List], [api.Change] or [Error]. The default
	// is the cluster that responds first.
	ClusterID string

	// AllowGaps makes the watch continue if changes are no longer available, instead of returning an
	// error. It then returns one change with Initial set, which has the current entries of all keys
	// that were written in the meantime, or of all keys if another cluster has responded. It does not report which keys
	// were deleted.
	AllowGaps bool

	Also []Range // additional keys and prefixes
	Prev bool    // set Event.Prev to the previous entry
	Only string  // api.EventPut or api.EventDelete
	// Progress, if set, is the interval at which an idle watch returns a change with only the current revision.
	Progress time.Duration
}

// Watch returns the changes of a range, in order and each exactly once. An [api.Change] has all
// events of one revision. If a member fails, the watch resumes on another one, however long that
// takes. Unless Initial is set, the first response must arrive within the timeout. The loop ends with
// an error if the context ends, if the cluster rejects the request, or if changes are no longer
// available and neither Initial nor AllowGaps is set (api.CodeRevisionCompacted). The change that
// comes with the error has only the revision after which a new watch can continue, or 0.
//
// Changes also count as no longer available if another cluster responds, for example because the store was rebuilt.
//
//	for change, err := range c.Watch(ctx, client.Range{Prefix: "app/"}, nil) {
//
// A loop can be left at any time; no goroutine remains. A slow loop does not block other clients.
func (c *Client) Watch(ctx context.Context, keys Range, o *WatchOptions) iter.Seq2[api.Change, error] {
	if o == nil {
		o = &WatchOptions{}
	}
	return func(yield func(api.Change, error) bool) {
		w := watch{o: o, from: o.From, cluster: o.ClusterID, yield: yield, pause: minRetryDelay}
		for {
			r := request{method: http.MethodGet, path: "/v1/watch", query: w.query(keys).Encode(), repeatable: true}
			r.readResponse = w.read
			r.idleTimeout = 3 * w.progress()
			r.cluster = &w.cluster
			previous := w.cluster
			err := c.send(ctx, &r)
			if isOtherCluster(previous, w.cluster) {
				// No change of this cluster has been returned, so the watch can start over in whichever responds next.
				// If it insisted on this one, a load balancer that alternates between two would keep it spinning.
				w.from = 0
				w.missing = 1
				w.cluster = ""
			}
			switch {
			case w.stopped:
				return
			case err == nil && ctx.Err() == nil: // the member has ended the stream
				c.switchEndpoint(r.endpoint)
				sleep(ctx, w.pause)
				w.pause = min(2*w.pause, w.maxPause())
			case err == nil: // ctx has ended, and the next attempt returns its error
			case errors.Is(err, api.CodeRevisionCompacted) && (o.Initial || o.AllowGaps):
				w.missing = max(w.missing, w.from)
				w.from = 0
			case ctx.Err() == nil && (w.connected || o.Initial) && IsTemporary(err):
			default:
				yield(api.Change{Revision: max(w.from, w.missing, 1) - 1, ClusterID: w.cluster}, err)
				return
			}
		}
	}
}

// watch is the state of one call of Client.Watch.
type watch struct {
	o         *WatchOptions
	from      int64       // next revision to request, or 0 to start at the beginning
	missing   int64       // first revision that is no longer available, or 0 if there is none
	cluster   string      // to which these revisions belong, or "" if no member has named it
	initial   []api.Event // received parts of an initial change
	connected bool        // a member has responded
	pause     time.Duration
	yield     func(api.Change, error) bool
	stopped   bool // yield has returned false
}

func (w *watch) progress() time.Duration { return cmp.Or(w.o.Progress, watchProgress) }

func (w *watch) query(keys Range) url.Values {
	q := url.Values{}
	for _, r := range append([]Range{keys}, w.o.Also...) {
		option(q, "key", r.Key, r.Key != "")
		option(q, "prefix", r.Prefix, r.Prefix != "")
		option(q, "start", r.Start, r.Start != "")
		option(q, "end", r.End, r.End != "")
	}
	number(q, "from", w.from)
	option(q, "initial", "true", w.startsOver())
	option(q, "prev", "true", w.o.Prev)
	option(q, "events", w.o.Only, w.o.Only != "")
	q.Add("progress", w.progress().String())
	return q
}

// startsOver reports whether the next request gets the existing keys first.
func (w *watch) startsOver() bool { return w.from == 0 && (w.o.Initial || w.missing > 0) }

// maxPause returns the longest pause after a stream has ended.
func (w *watch) maxPause() time.Duration {
	if w.startsOver() {
		return maxListDelay
	}
	return maxRetryDelay
}

// read returns changes until the stream ends for any reason. w.from is then the next revision to
// request.
func (w *watch) read(h http.Header, body io.Reader) error {
	w.connected = true
	w.initial = nil
	if w.from == 0 && !w.startsOver() {
		revision, err := strconv.ParseInt(h.Get("Kv-Revision"), 10, 64)
		if err != nil {
			return err
		}
		w.from = revision + 1
	}

	for change, err := range api.ReadChanges(bufio.NewReaderSize(body, watchBufferBytes)) {
		_, broken := errors.AsType[connectionError](err)
		if broken || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil
		}
		if err != nil {
			return err
		}

		if change.Compacted {
			return &Error{
				Title:           "Not in the history",
				Status:          http.StatusGone,
				Code:            api.CodeRevisionCompacted,
				Detail:          fmt.Sprintf("changes up to revision %d are no longer available", change.CompactRevision),
				CompactRevision: change.CompactRevision,
				Outcome:         api.OutcomeNotApplied,
				Hint:            "start over with Initial",
			}
		}
		if change.Initial {
			w.initial = append(w.initial, change.Events...)
			if change.More {
				continue
			}
			change.Events = w.initial
			w.initial = nil
			if !w.o.Initial {
				known := func(e api.Event) bool { return e.Entry.ModRevision < w.missing }
				change.Events = slices.DeleteFunc(change.Events, known)
			}
			w.missing = 0
		}

		w.from = change.Revision + 1
		w.pause = minRetryDelay
		if change.Overflow {
			return nil
		}
		if change.Progress && w.o.Progress == 0 {
			continue
		}
		change.ClusterID = w.cluster
		if !w.yield(change, nil) {
			w.stopped = true
			return nil
		}
	}
	return nil
}
