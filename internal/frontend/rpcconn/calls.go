package rpcconn

import (
	"pontoon/internal/frontend/conns"
)

// openCall is a call that has not ended.
type openCall struct {
	arrived
	streamBytes int64 // bytes that the call contributes to Pool.streams
	isCandidate bool  // see StreamKind.Unary
	windowUsed  int64 // bytes of data that were sent, minus the client's window updates
	dataEnd     int64 // conns.Conn.Written after the call's last data frame
	unreadSteps int   // since that frame; see observe
}

// arrived is the data that a call has received, and that may still be in memory.
type arrived struct{ bytes, frames int64 }

// frameBytes is the memory for a frame, in addition to its data. gRPC stores each one separately, even a single byte.
const frameBytes = 64

func (a arrived) memory() int64 { return a.bytes + a.frames*frameBytes }

// received counts what a frame from the client adds.
func (c *Conn) received(f conns.Frame) {
	c.checkFrame(f)
	if f.Kind == conns.FrameHeaders {
		c.opening = f.Stream
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	call, open := c.mu.calls[f.Stream]
	switch {
	case f.Kind == conns.FrameHeaders && !open:
		c.mu.calls[f.Stream] = &openCall{}
		c.mu.activeAt = c.now()
		c.mu.used += CallBytes
	case f.Kind == conns.FrameData && open:
		call.bytes += f.N
		call.frames++
		c.mu.used += f.N + frameBytes
	case f.Kind == conns.FrameWindow && open:
		call.windowUsed -= f.N
	case f.Kind == conns.FrameReset && f.N == conns.ControlBytes: // gRPC does not end a call for an invalid one
		c.endCall(f.Stream)
	}
}

// sent records a frame to the client, and subtracts a call if the frame ends it. The caller holds c.mu.
func (c *Conn) sent(f conns.Frame) {
	c.lastSent = f
	c.sentGoAway = c.sentGoAway || f.Kind == conns.FrameGoAway

	isTrailer := f.Kind == conns.FrameHeaders && f.Flags&conns.EndStream != 0
	switch {
	case f.Kind == conns.FrameData:
		c.sentData(f.Stream, f.N)
	case f.Kind == conns.FrameReset, isTrailer:
		c.endCall(f.Stream)
	}
}

// sentData records that the last write contained data for a stream, and used n more bytes of its window. The caller
// holds c.mu.
func (c *Conn) sentData(stream uint32, n int64) {
	c.mu.dataEnd = c.Client.Written()
	if call, open := c.mu.calls[stream]; open {
		call.windowUsed += n
		call.dataEnd = c.mu.dataEnd
		call.unreadSteps = 0
	}
}

// Consumed subtracts a message of n bytes from a stream's memory, once the handler no longer needs the message. It is
// not known which frames carried the message, but each remaining frame has at least one byte.
func (c *Conn) Consumed(stream uint32, n int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if call, open := c.mu.calls[stream]; open {
		left := max(call.bytes-n, 0)
		rest := arrived{bytes: left, frames: min(call.frames, left)}
		c.mu.used -= call.memory() - rest.memory()
		call.arrived = rest
		c.releaseSurplus()
	}
}

// endCall subtracts all that is left of a call, if it is open. Its unsent responses stay reserved, because gRPC keeps
// them for as long as a write is blocked. The caller holds c.mu.
func (c *Conn) endCall(stream uint32) {
	call, open := c.mu.calls[stream]
	if !open {
		return
	}
	delete(c.mu.calls, stream)
	c.mu.used -= CallBytes + call.memory()
	c.uncountStream(call)
	c.mu.activeAt = c.now()
	c.releaseSurplus()
}

// Activate counts a call that is being served. If the connection has no other such calls, Activate reserves one of the
// slots for active connections, and reports whether this was possible.
func (c *Conn) Activate(principal string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.active == 0 {
		if !c.pool.Active.Acquire(principal, c.pool.limits.MaxConns) {
			return false
		}
		c.mu.slotOwner = principal
	}
	c.mu.active++
	return true
}

// Deactivate undoes Activate.
func (c *Conn) Deactivate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.active--
	if c.mu.active == 0 {
		c.pool.Active.Release(c.mu.slotOwner)
	}
}
