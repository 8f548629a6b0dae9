package apps

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"pontoon/tests/internal/harness"
)

// ObjectBytes is the size of an object's value. Values are random, so the store cannot compress them. With a
// power of two, Go's allocator wastes the most memory.
const ObjectBytes = 64 << 10

// updater overwrites its share of the objects in turn.
type updater struct {
	objects []*record
	updates atomic.Int64
}

// AddObjects creates n objects, rounded up to a multiple of four. Call it at least once before Start.
func (a *Apps) AddObjects(n int) {
	writes, ctx := errgroup.WithContext(a.t.Context())
	writes.SetLimit(len(a.updaters))
	for added := 0; added < n; added += len(a.updaters) {
		for i := range a.updaters {
			object := a.newRecord(fmt.Sprintf("objects/%06d", len(a.records)))
			a.updaters[i].objects = append(a.updaters[i].objects, object)
			writes.Go(func() error { return writeObject(ctx, object) })
		}
	}
	harness.Must(a.t, writes.Wait())
}

func writeObject(ctx context.Context, object *record) error {
	value := make([]byte, ObjectBytes)
	rand.Read(value)
	return object.write(ctx, value)
}

func (a *Apps) startUpdaters(rewriteEvery time.Duration) {
	for i := range a.updaters {
		u := &a.updaters[i]
		a.startWriter(fmt.Sprint("updater ", i), rewriteEvery/time.Duration(len(u.objects)), u.updateNext)
	}
}

func (u *updater) updateNext(ctx context.Context) error {
	next := int(u.updates.Load()) % len(u.objects)
	if err := writeObject(ctx, u.objects[next]); err != nil {
		return err
	}
	u.updates.Add(1)
	return nil
}

// Rewrites returns the average number of acknowledged updates per object.
func (a *Apps) Rewrites() float64 {
	var updates, objects int
	for i := range a.updaters {
		updates += int(a.updaters[i].updates.Load())
		objects += len(a.updaters[i].objects)
	}
	return float64(updates) / float64(objects)
}
