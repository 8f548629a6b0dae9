package backupfile

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kvjson"
)

func FuzzImportLine(f *testing.F) {
	for _, s := range []string{
		`{"key":"k","value":"v"}`, `{"key_b64":"/w==","value_b64":"AP8=","ttl":"30s"}`, `{"key":"k","delete":true}`,
		`{"end":true,"items":2,"revision":3}`, `{"token":"a","value_b64":"AA=="}`,
		`{"key":"k","value":"\ud83d\ude00\n","create_revision":1,"mod_revision":2,"version":3,"lease":"4","expires":"2030-01-02T03:04:05Z"}`,
		`{`, ``, ` {} x`,
	} {
		f.Add([]byte(s))
	}
	l := Limits{30, 60, kvjson.MinTTL, kvjson.MaxTTL}
	f.Fuzz(func(t *testing.T, line []byte) {
		var r kvjson.Reader
		r.Reset(line, 1)
		e, err := parseLine(&r, &l)
		if err != nil {
			if !errors.Is(err, errs.BadRequest) && !errors.Is(err, errs.KeyTooLong) && !errors.Is(err, errs.TooLarge) {
				t.Fatalf("parsing %q returned %v, want BadRequest, KeyTooLong or TooLarge", line, err)
			}
			if !strings.HasPrefix(err.Error(), "line 1") {
				t.Fatalf("the error for %q is %q, want it to start with the line number", line, err)
			}
			return
		}
		// The decoder of the standard library accepts much more, but must read the same values.
		var loose struct {
			api.Trailer
			Delete bool
		}
		var entry api.Entry
		if json.Unmarshal(line, &loose) != nil || json.Unmarshal(line, &entry) != nil {
			t.Fatalf("%q was accepted, but is not JSON", line)
		}
		type fields struct {
			End, Delete  bool
			Items, Lease int64
			Key, Value   string
			Expires      time.Time
		}
		got := fields{
			End:     e.trailer.End,
			Delete:  e.Delete,
			Items:   e.trailer.Items,
			Lease:   e.Lease,
			Key:     e.Key,
			Value:   string(e.Value),
			Expires: e.Expires,
		}
		want := fields{
			End:     loose.End,
			Delete:  loose.Delete,
			Items:   loose.Items,
			Lease:   entry.Lease,
			Key:     entry.Key,
			Value:   string(entry.Value),
			Expires: entry.Expires,
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatalf("the fields of %q differ (-encoding/json +parseLine):\n%s", line, diff)
		}
		if e.trailer.End || e.Token != "" {
			return // these lines have no key
		}
		if e.Key == "" || len(e.Key) > l.KeyBytes {
			t.Fatalf("%q was accepted with a key of %d bytes, want 1 to %d", line, len(e.Key), l.KeyBytes)
		}
		if int64(len(e.Value)) > l.ValueBytes {
			t.Fatalf("%q was accepted with a value of %d bytes, want at most %d", line, len(e.Value), l.ValueBytes)
		}
		if !e.Delete && e.Value == nil {
			t.Fatalf("%q was accepted as %+v, want a value or a delete", line, e)
		}
	})
}
