package transport

import (
	"maps"
	"net/http"
	"reflect"
	"testing"

	"github.com/xiang90/probing"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

const upgradeAdvice = `link.usePools in unexported.go sets these fields by reflection, so that rafthttp uses Pontoon's dialer.
Read Transport.Start in the new version of rafthttp, and then do one of the following:
  - If rafthttp now accepts a RoundTripper or a dialer, use that, and delete setUnexported and this test.
  - Otherwise, make usePools set every field through which rafthttp opens connections, and update this test.
  - If neither is possible, keep the previous version of go.etcd.io/etcd/server/v3 in go.mod.
Then run all tests of this package, and update docs/contributing/workarounds.md.`

// rafthttp has the fields that usePools sets, and no other round trippers or probers, which would bypass the dialer.
func TestRafthttpFields(t *testing.T) {
	if got, want := connectionFields(), usedFields(); !maps.Equal(got, want) {
		t.Fatalf("the fields with which rafthttp.Transport opens connections have changed:\n got %v\nwant %v\n%s",
			got, want, upgradeAdvice)
	}
}

var (
	roundTripperType = reflect.TypeFor[http.RoundTripper]()
	proberType       = reflect.TypeFor[probing.Prober]()
)

func usedFields() map[string]reflect.Type {
	return map[string]reflect.Type{
		"streamRt":       roundTripperType,
		"streamProber":   proberType,
		"pipelineRt":     roundTripperType,
		"pipelineProber": proberType,
	}
}

func connectionFields() map[string]reflect.Type {
	fields := map[string]reflect.Type{}
	for _, f := range reflect.VisibleFields(reflect.TypeFor[rafthttp.Transport]()) {
		if f.Type.Implements(roundTripperType) || f.Type.Implements(proberType) {
			fields[f.Name] = f.Type
		}
	}
	return fields
}
