package httpapi

import (
	"sync"
)

const (
	minBodyBuffer   = 4 << 10
	maxPooledBuffer = 64 << 10 // larger buffers are not reused
)

// bufferPool reuses the buffers for the bodies of requests and responses.
type bufferPool struct{ pool sync.Pool }

// get returns a buffer, which may still have its old content.
func (p *bufferPool) get() *[]byte {
	if buf, ok := p.pool.Get().(*[]byte); ok {
		return buf
	}
	return new(make([]byte, 0, minBodyBuffer))
}

// put returns a buffer to the pool, unless it is large.
func (p *bufferPool) put(buf *[]byte) {
	if cap(*buf) <= maxPooledBuffer {
		p.pool.Put(buf)
	}
}
