package backupfile

import (
	"errors"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// A lease from --initial-data has no expiry time until the lease clock advances. It can still be backed up.
func TestExportBeforeFirstTick(t *testing.T) {
	l := kv.NewLoader(0)
	e := history.Event{Revision: 2, Entry: record.Entry{Key: "k", CreateRevision: 2, ModRevision: 2, Version: 1, Lease: 7}}
	if err := errors.Join(l.AddLease(7, time.Hour), l.Add(&e)); err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	v, err := l.State(2).View(2)
	if err == nil {
		err = WriteExport(t.Context(), &b, v, false)
	}
	if err != nil {
		t.Fatal(err)
	}
	end, err := Verify(strings.NewReader(b.String()))
	if err != nil {
		t.Fatalf("could not verify the export: %v\n%s", err, &b)
	}
	if end.Items != 1 {
		t.Errorf("the export has %d items, want 1:\n%s", end.Items, &b)
	}
}

// An etcd snapshot can have a key whose lease is missing. That key never expires in etcd, so a restore must keep it.
func TestExportWithMissingLease(t *testing.T) {
	l := kv.NewLoader(0)
	e := history.Event{Revision: 2, Entry: record.Entry{Key: "k", CreateRevision: 2, ModRevision: 2, Version: 1, Lease: 7}}
	if err := l.Add(&e); err != nil {
		t.Fatal(err)
	}
	v, err := l.State(3).View(0)
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	if err := WriteExport(t.Context(), &b, v, false); err != nil {
		t.Fatal(err)
	}
	line, err := NewReader(strings.NewReader(b.String()), Options{Limits: StoredLimits, Backup: true}).Next()
	if err != nil {
		t.Fatal(err)
	}
	if line.Key != "k" || line.Expired || line.Leased() {
		t.Errorf("a restore reads %+v; want the key k without a lease", line)
	}
}
