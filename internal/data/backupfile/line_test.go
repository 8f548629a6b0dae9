package backupfile

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kvjson"
)

func FuzzImportLine(f *testing.F) {
	for _, s := range []string{
		`{"key":"k","value":"v"}`, `{"key_b64":"/w==","value_b64":"AP8=","ttl":"30s"}`, `{"key":"k","delete":true}`,
		`{"end":true,"items":2,"revision":3}`,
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
			if !errors.Is(err, errs.BadRequest) && !errors.Is(err, errs.KeyTooLong) && !errors.Is(err, errs.TooLarge) ||
				!strings.HasPrefix(err.Error(), "line 1") {
				t.Fatalf("%q: %v", line, err)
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
		if e.trailer.End != loose.End || e.trailer.Items != loose.Items || e.Delete != loose.Delete ||
			e.Key != entry.Key || string(e.Value) != string(entry.Value) ||
			e.Lease != entry.Lease || !e.Expires.Equal(entry.Expires) {
			t.Fatalf("%q: %+v, and by encoding/json %+v, %+v", line, e, loose, entry)
		}
		if !e.trailer.End && (e.Key == "" || len(e.Key) > l.KeyBytes || int64(len(e.Value)) > l.ValueBytes ||
			!e.Delete && e.Value == nil) {
			t.Fatalf("%q: %+v", line, e)
		}
	})
}
