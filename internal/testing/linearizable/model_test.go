package linearizable

import (
	"testing"

	"pontoon/internal/data/kv"
)

// After a put, the model accepts correct responses and rejects wrong ones, even if the outcome of the put is unknown.
func TestModel(t *testing.T) {
	entry := Entry{Value: "a", Mod: 2, Version: 1}
	get, swap := Request{Kind: Get}, Request{Value: "b", If: kv.CheckAnyOf, IfRevision: 2, IfValue: "a"}
	for name, tt := range map[string]struct {
		in  Request
		out Response
		ok  bool
	}{
		"read":           {get, Response{Existed: true, Entry: entry}, true},
		"lost write":     {get, Response{}, false},
		"applied twice":  {get, Response{Existed: true, Entry: Entry{Value: "a", Mod: 3, Version: 2}}, false},
		"swap":           {swap, Response{Existed: true, Entry: Entry{Mod: 7}}, true},
		"refused swap":   {swap, Response{Refused: true}, false},
		"second creator": {Request{If: kv.CheckAbsent}, Response{Entry: Entry{Mod: 7}}, false},
	} {
		tt.out.Known = true
		for _, put := range []Response{{}, {Known: true, Entry: entry}} {
			_, s := state{}.checkShared(Request{Value: "a"}, put)
			if ok, _ := s.checkShared(tt.in, tt.out); ok != tt.ok {
				t.Errorf("%s after %+v: accepted: %v", name, put, ok)
			}
		}
	}
	if ok, _ := (state{revision: 5}).checkAll(get, Response{Known: true, Revision: 4}); ok {
		t.Error("a read of the whole store at an old revision is accepted")
	}
}
