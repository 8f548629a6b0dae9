//go:build long

package httpapi

import (
	"bytes"
	"slices"
	"strconv"
	"testing"

	"pontoon/api"
	"pontoon/internal/data/kv"
)

func TestPageBytes(t *testing.T) {
	t.Parallel()
	h, b := newReferenceAPI(t, testLimits())
	value := bytes.Repeat([]byte{1}, 1<<20) // six times as long in JSON
	for i := range 6 {
		b.do(kv.Command{Op: kv.OpPut, Key: "k" + strconv.Itoa(i), Value: value})
	}
	var got []int
	for target := "/v1/kv"; target != ""; {
		var page api.List
		a := askJSON(t, h, "GET", target, "", 200, &page)
		got = append(got, len(page.Items))
		for i := range page.Items {
			if !bytes.Equal(page.Items[i].Value, value) {
				t.Errorf("the value of %s is not what was stored", page.Items[i].Key)
			}
		}
		target = linkOf(t, a)
	}
	if !slices.Equal(got, []int{3, 3}) {
		t.Errorf("pages of %v items, want 3 and 3: 4 MiB less the keys", got)
	}
	var page api.List
	askJSON(t, h, "GET", "/v1/kv?keys", "", 200, &page)
	if len(page.Items) != 6 {
		t.Errorf("%d keys on a page without values, want 6", len(page.Items))
	}
}
