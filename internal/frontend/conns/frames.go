package conns

import (
	"encoding/binary"
	"math"
)

// HTTP2Preface starts each HTTP/2 connection (RFC 9113, section 3.4).
const HTTP2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// Frame is a frame of HTTP/2 (RFC 9113, section 4.1).
type Frame struct {
	Kind, Flags byte
	Stream      uint32
	N           int64 // bytes of its payload; for FrameWindow: the additional bytes that the other side may send
}

const (
	FrameData         = 0
	FrameHeaders      = 1
	FrameReset        = 3
	FrameWindow       = 8
	FrameContinuation = 9 // of a header

	EndStream  = 1 // flag
	EndHeaders = 4 // flag; without it, FrameContinuation follows
)

// Frames finds the frames in one direction of a connection.
type Frames struct {
	Skip int // bytes to skip until the next frame
	head []byte
}

// Scan calls found for each frame whose head is complete.
func (f *Frames) Scan(data []byte, found func(Frame)) {
	for len(data) > 0 {
		if f.Skip > 0 {
			n := min(f.Skip, len(data))
			f.Skip, data = f.Skip-n, data[n:]
			continue
		}
		f.head, data = append(f.head, data[0]), data[1:]
		if len(f.head) < 9 {
			continue
		}
		n := int(f.head[0])<<16 | int(f.head[1])<<8 | int(f.head[2])
		x := Frame{f.head[3], f.head[4], binary.BigEndian.Uint32(f.head[5:]) & math.MaxInt32, int64(n)}
		if x.Kind == FrameWindow && n == 4 {
			if len(f.head) < 13 {
				continue
			}
			x.N, n = int64(binary.BigEndian.Uint32(f.head[9:])), 0
		}
		f.head, f.Skip = f.head[:0], n
		found(x)
	}
}
