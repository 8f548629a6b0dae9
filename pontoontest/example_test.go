package pontoontest_test

import (
	"testing"

	"pontoon/pontoontest"
)

// A write survives the crash of one of three members, and then of the other two.
func Example() {
	var t *testing.T // the parameter of your test

	cluster := pontoontest.Start(t, pontoontest.WithMembers(3))
	cluster.Members[0].Kill()
	if _, err := cluster.Client.Put(t.Context(), "greeting", []byte("hello"), nil); err != nil {
		t.Fatal(err)
	}
	cluster.Members[1].Kill()
	cluster.Members[2].Kill()

	cluster.Start()
	if entry, err := cluster.Client.Get(t.Context(), "greeting", nil); err != nil || string(entry.Value) != "hello" {
		t.Errorf("after the restart: %q, %v", entry.Value, err)
	}
}
