package flagname

import "testing"

func TestFlag(t *testing.T) {
	for name, want := range map[string]string{
		"id":           "--name",
		"join":         "--initial-cluster-state=existing",
		"data-dir":     "--data-dir",
		"disk-reserve": "PONTOON_DISK_RESERVE",
		"replace":      "PONTOON_REPLACE=true",
	} {
		if got := Etcd.Flag(name); got != want {
			t.Errorf("with etcd's settings, --%s is %s, want %s", name, got, want)
		}
		if got := Pontoon.Flag(name); got != "--"+name {
			t.Errorf("with Pontoon's flags, --%s is %s", name, got)
		}
	}
}
