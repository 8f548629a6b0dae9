package wait

import (
	"sync"
	"sync/atomic"
)

// Value is published by one goroutine and read by any. The zero Value holds the zero value of T.
type Value[T any] struct {
	value atomic.Pointer[T]
	mu    struct {
		sync.Mutex
		changed chan struct{} // nil while no goroutine is waiting
	}
}

// Load returns the value. The caller must not modify what it points to.
func (v *Value[T]) Load() (value T) {
	if p := v.value.Load(); p != nil {
		value = *p
	}
	return value
}

// Store replaces the value and closes the channel that Changed returned.
func (v *Value[T]) Store(value T) {
	v.value.Store(&value)
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.mu.changed != nil {
		close(v.mu.changed)
		v.mu.changed = nil
	}
}

// Watch returns the current value and a channel that the next Store closes.
func (v *Value[T]) Watch() (changed <-chan struct{}, value T) {
	changed = v.Changed()
	return changed, v.Load()
}

// Changed returns a channel that the next Store closes. Call it before Load: a Store between the two calls would
// otherwise be missed.
func (v *Value[T]) Changed() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.mu.changed == nil {
		v.mu.changed = make(chan struct{})
	}
	return v.mu.changed
}
