package wait

import "sync"

// TaskQueue holds functions that a loop runs in its next round. It is unbounded, so it is only for reports and for
// callers that wait for the result, not for client requests.
type TaskQueue struct {
	C  chan struct{} // receives a value when the loop must run another round; capacity 1
	mu struct {
		sync.Mutex
		tasks []func()
	}
}

// NewTaskQueue returns an empty TaskQueue.
func NewTaskQueue() *TaskQueue { return &TaskQueue{C: make(chan struct{}, 1)} }

// Add adds f and wakes the loop.
func (b *TaskQueue) Add(f func()) {
	b.put(f)
	b.Wake()
}

func (b *TaskQueue) put(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.tasks = append(b.mu.tasks, f)
}

// Wake makes the loop run another round.
func (b *TaskQueue) Wake() { Signal(b.C) }

// AddRepeated makes the loop run f once per round until f returns true. It does not wake the loop.
func (b *TaskQueue) AddRepeated(f func() (done bool)) {
	b.put(func() {
		if !f() {
			b.AddRepeated(f)
		}
	})
}

// Drain removes and returns all functions, in order. The loop calls it once per round.
func (b *TaskQueue) Drain() []func() {
	b.mu.Lock()
	defer b.mu.Unlock()
	tasks := b.mu.tasks
	b.mu.tasks = nil
	return tasks
}
