package wait

import "slices"

// Backlog queues items for a channel, so that the sender can continue while the receiver is busy. Once the queue
// exceeds its limit, the sender blocks. No item is dropped until the program stops. Only the sending goroutine may
// use it.
type Backlog[T any] struct {
	c        chan<- T
	maxBytes int64
	items    []sized[T]
	bytes    int64
	stopped  bool // an item was dropped, so all later ones are dropped too
}

type sized[T any] struct {
	item  T
	bytes int64
}

// NewBacklog returns an empty queue for c. It holds maxBytes bytes, plus one item.
func NewBacklog[T any](c chan<- T, maxBytes int64) *Backlog[T] {
	return &Backlog[T]{c: c, maxBytes: maxBytes}
}

// Send sends item, or queues it for Next. It blocks while the queue exceeds its limit. If stop is closed meanwhile,
// it drops the queue and every later item, because the receiver must not see a gap.
func (b *Backlog[T]) Send(item T, bytes int64, stop <-chan struct{}) {
	if b.stopped {
		return
	}
	b.items = append(b.items, sized[T]{item, bytes})
	b.bytes += bytes
	for len(b.items) > 0 {
		select {
		case b.c <- b.items[0].item:
			b.Sent()
			continue
		default:
		}
		if b.bytes <= b.maxBytes {
			return
		}
		select {
		case b.c <- b.items[0].item:
			b.Sent()
		case <-stop:
			b.items = nil
			b.stopped = true
		}
	}
}

// Next returns the channel and the first queued item, for a send in a select statement. The channel is nil if the
// queue is empty. Call Sent after the send.
func (b *Backlog[T]) Next() (c chan<- T, item T) {
	if len(b.items) == 0 {
		return nil, item
	}
	return b.c, b.items[0].item
}

// Sent removes the item that Next returned.
func (b *Backlog[T]) Sent() {
	b.bytes -= b.items[0].bytes
	b.items = slices.Delete(b.items, 0, 1)
}

// Len returns the number of queued items.
func (b *Backlog[T]) Len() int { return len(b.items) }
