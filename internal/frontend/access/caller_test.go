package access

import (
	"strconv"
	"testing"

	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/fairshare"
)

// Other users cannot take the last slot from a user with the role root.
func TestRootUserGetsLastSlot(t *testing.T) {
	const limit = 4
	var s fairshare.Slots
	for i := range 10 {
		user := Caller{Token: &kv.Token{User: true, Principal: strconv.Itoa(i), Roles: []string{"app"}}}
		for s.Acquire(user.Principal(), limit) { // takes as many as it can
		}
	}
	admin := Caller{Token: &kv.Token{User: true, Principal: "admin@1", Roles: []string{kv.Root}}}
	if !s.Acquire(admin.Principal(), limit) {
		t.Error("the user with the role root gets no slot")
	}
}
