package httpapi

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"

	"pontoon/api"
)

// pieces writes a body of unknown length through one buffer. A body that fits into the buffer is sent in a single write
// with a Content-Length, and a longer one is chunked.
//
// The caller appends to the buffer, and calls next to send it.
type pieces struct {
	out    *response
	buf    []byte
	pooled *[]byte
	status int
	begun  bool // the header has been sent
	err    error
}

const pieceBytes = 48 << 10 // sent when the buffer has this many bytes; well below maxPooledBuffer

func (out *response) startPieces(contentType []string) *pieces {
	out.header()["Content-Type"] = contentType
	out.safetyHeaders()
	p := &pieces{out: out, pooled: out.buffers.get(), status: http.StatusOK}
	p.buf = (*p.pooled)[:0]
	return p
}

// next sends the buffer if it is large enough. It reports false if the client has left.
func (p *pieces) next() bool {
	if len(p.buf) >= pieceBytes {
		p.out.memory.pinData()
		p.send()
	}
	return p.err == nil
}

// entry appends an entry, and returns the result of next.
func (p *pieces) entry(e *api.Entry) bool {
	p.buf = e.StreamJSON(p.buf, p.spill)
	return p.next()
}

// elements appends the n elements of an array by calling add for each, and stops if the client has left.
func (p *pieces) elements(n int, add func(i int)) {
	for i := 0; i < n && p.next(); i++ {
		if i > 0 {
			p.buf = append(p.buf, ',')
		}
		add(i)
	}
}

// entries is like elements, but appends an array of entries.
func (p *pieces) entries(n int, entry func(i int) api.Entry) {
	p.elements(n, func(i int) {
		e := entry(i)
		p.entry(&e)
	})
}

// textNames appends an array with those of the keys or prefixes that are valid UTF-8.
func (p *pieces) textNames(names []string) {
	text := slices.DeleteFunc(slices.Clone(names), func(s string) bool { return !utf8.ValidString(s) })
	p.buf = append(p.buf, '[')
	p.elements(len(text), func(i int) { p.buf = appendQuoted(p.buf, text[i]) })
	p.buf = append(p.buf, ']')
}

// binaryNames appends a field with the names that textNames omits, in base64, unless there are none. It modifies names.
func (p *pieces) binaryNames(field string, names []string) {
	binary := slices.DeleteFunc(names, utf8.ValidString)
	if len(binary) == 0 {
		return
	}
	p.buf = fmt.Appendf(p.buf, `,"%s":[`, field)
	p.elements(len(binary), func(i int) {
		p.buf = appendQuoted(p.buf, base64.StdEncoding.EncodeToString([]byte(binary[i])))
	})
	p.buf = append(p.buf, ']')
}

// spill sends the part of a large value that has been encoded.
func (p *pieces) spill(buf []byte) []byte {
	p.buf = buf
	p.next()
	return p.buf
}

// send empties the buffer, even if the client has left.
func (p *pieces) send() {
	if p.err == nil {
		if p.begun {
			p.err = p.out.req.StillAllowed()
		} else {
			p.begun = true
			p.out.writeHeader(p.status)
		}
	}

	switch {
	case p.err != nil:
	case p.out.req.Method == http.MethodHead:
		p.err = io.EOF // only the header is sent
	default:
		_, p.err = p.out.w.Write(p.buf) // an error means that the client has left
	}
	p.buf = p.buf[:0]
}

// done sends the rest and returns the buffer to the pool.
func (p *pieces) done() {
	if !p.begun {
		p.out.header()["Content-Length"] = []string{strconv.Itoa(len(p.buf))}
	}
	p.send()
	p.release()
}

func (p *pieces) release() {
	*p.pooled = p.buf[:0]
	p.out.buffers.put(p.pooled)
}

// appendQuoted appends s, which must be valid UTF-8, as a JSON string.
func appendQuoted(dst []byte, s string) []byte {
	dst, _ = jsontext.AppendQuote(dst, s) // it fails only for invalid UTF-8
	return dst
}
