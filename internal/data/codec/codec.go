// Package codec implements the binary encoding of log entries, snapshots and records.
//
// Each type has one function that lists its fields in order. That function both encodes and decodes ("codes") them, so
// the two directions cannot diverge:
//
//	func (p *person) code(c *codec.Coder) {
//		c.String(&p.name)
//		codec.Number(c, &p.age)
//	}
//
// A number is a uvarint in its shortest form. Strings, byte slices and lists start with their length. So each value has
// exactly one encoding, and replicas can compare encodings, or digests of them.
package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"time"
)

// Errors of reading data. They are wrapped with the place where they occurred.
var (
	// ErrCorrupt reports that the data is damaged or has another format.
	ErrCorrupt = errors.New("the data is corrupt")
	// ErrUnknownVersion reports that the data is intact, but written by a newer version of Pontoon.
	ErrUnknownVersion = errors.New("the data was written by a newer version of Pontoon; install the newer version")
)

// Coder either encodes or decodes values. The zero Coder is an encoder.
type Coder struct {
	b       []byte // what has been written, or what remains to be read
	reading bool
	err     error // the first error; all values read after it are zero
}

// Encoder returns a Coder that appends to dst.
func Encoder(dst []byte) Coder { return Coder{b: dst} }

// Decoder returns a Coder that reads b. Call End after the last value.
func Decoder(b []byte) Coder { return Coder{b: b, reading: true} }

// Decoding reports whether c is a decoder.
func (c *Coder) Decoding() bool { return c.reading }

// Encoded returns what an encoder has written. The result is valid until the next call to Reset.
func (c *Coder) Encoded() []byte { return c.b }

// Reset empties an encoder but keeps its buffer.
func (c *Coder) Reset() { c.b = c.b[:0] }

// Remaining returns the number of bytes that a decoder has yet to read.
func (c *Coder) Remaining() int { return len(c.b) }

// Err returns the first error.
func (c *Coder) Err() error { return c.err }

// Fail records an error, unless there already is one, and discards the data.
func (c *Coder) Fail(err error) {
	if c.err == nil {
		c.err = err
	}
	c.b = nil
}

// Corrupt calls Fail with an error that wraps ErrCorrupt.
func (c *Coder) Corrupt(what string) { c.Fail(fmt.Errorf("%s: %w", what, ErrCorrupt)) }

// Number codes an integer. Negative values are encoded in two's complement.
func Number[T ~uint8 | ~int | ~int64 | ~uint32 | ~uint64](c *Coder, v *T) {
	if !c.reading {
		c.b = binary.AppendUvarint(c.b, uint64(*v))
		return
	}

	n, size := binary.Uvarint(c.b)
	padded := size > 1 && c.b[size-1] == 0 // not the shortest form
	overflows := uint64(T(n)) != n
	if size <= 0 || padded || overflows {
		c.Corrupt("invalid number")
		return
	}
	*v = T(n)
	c.b = c.b[size:]
}

// Bool codes a boolean as 0 or 1.
func (c *Coder) Bool(v *bool) {
	n := uint8(0)
	if *v {
		n = 1
	}
	Number(c, &n)
	if n > 1 {
		c.Corrupt("invalid boolean")
	}
	if c.reading {
		*v = n == 1
	}
}

// Duration codes a duration in whole milliseconds. A decoder accepts only durations from 0 to limit.
func (c *Coder) Duration(v *time.Duration, limit time.Duration) {
	ms := v.Milliseconds()
	Number(c, &ms)
	if !c.reading {
		return
	}
	if ms < 0 || ms > limit.Milliseconds() {
		c.Corrupt("invalid duration")
		ms = 0
	}
	*v = time.Duration(ms) * time.Millisecond
}

// Bytes codes a byte slice. A decoded slice shares the memory of the encoding.
func (c *Coder) Bytes(v *[]byte) {
	n := len(*v)
	Number(c, &n)
	switch {
	case !c.reading:
		c.b = append(c.b, *v...)
	case n < 0 || n > len(c.b):
		c.Corrupt("truncated")
	default:
		*v = c.b[:n:n]
		c.b = c.b[n:]
	}
}

// Fixed codes a fixed number of bytes.
func (c *Coder) Fixed(v []byte) {
	for i := range v {
		Number(c, &v[i])
	}
}

// String codes a string. A decoded string is a copy.
func (c *Coder) String(v *string) {
	if !c.reading {
		c.b = binary.AppendUvarint(c.b, uint64(len(*v)))
		c.b = append(c.b, *v...)
		return
	}
	var b []byte
	c.Bytes(&b)
	*v = string(b)
}

// maxReserved is the number of elements for which List allocates memory before it has decoded them.
const maxReserved = 1024

// List codes the length of a list, and calls code for each element. When decoding, it appends the elements to v, and
// allocates only a limited number in advance, because the length may be damaged.
func List[T any](c *Coder, v *[]T, code func(*T)) {
	n := len(*v)
	Number(c, &n)
	if c.reading && n > 0 {
		*v = slices.Grow(*v, min(n, c.Remaining(), maxReserved))
	}
	for i := 0; i < n && c.err == nil; i++ {
		if c.reading {
			*v = append(*v, *new(T))
		}
		code(&(*v)[i])
	}
}

// Decode returns the value that the method code reads.
func Decode[T any](c *Coder, code func(*T, *Coder)) (v T) {
	code(&v, c)
	return v
}

// Present codes whether *v is nil. When decoding, it allocates a value for a pointer that is not.
func Present[T any](c *Coder, v **T) bool {
	there := *v != nil
	c.Bool(&there)
	if there && c.reading {
		*v = new(T)
	}
	return there
}

// Addition is a group of fields that a later version has appended to an encoding.
type Addition struct {
	Used bool // The fields have values that earlier versions cannot represent. Decoding ignores Used.
	Code func(*Coder)
}

// Additions codes groups at the end of an encoding, oldest first. It omits the unused groups after the last used one, so
// that a value has its earlier encoding until it needs a new field.
func Additions(c *Coder, groups ...Addition) {
	for i, group := range groups {
		present := c.Remaining() > 0
		if !c.reading {
			present = slices.ContainsFunc(groups[i:], func(a Addition) bool { return a.Used })
		}
		if !present {
			return
		}
		group.Code(c)
	}
}

// End returns the first error. Data that remains after decoding is an error, too.
func (c *Coder) End() error {
	if c.err == nil && len(c.b) > 0 {
		c.Corrupt(fmt.Sprintf("%d unexpected bytes at the end", len(c.b)))
	}
	return c.err
}

// AppendNumbers appends each number to dst as a uvarint.
func AppendNumbers[T int | int64 | uint64](dst []byte, numbers ...T) []byte {
	for _, n := range numbers {
		dst = binary.AppendUvarint(dst, uint64(n))
	}
	return dst
}

// ReadNumbers fills numbers with the uvarints at the start of b, and returns the rest. Unlike a Coder, it requires
// valid input.
func ReadNumbers[T int | int64](b []byte, numbers []T) (rest []byte) {
	for i := range numbers {
		if len(b) > 0 && b[0] < 0x80 { // most numbers are small
			numbers[i] = T(b[0])
			b = b[1:]
			continue
		}
		n, size := binary.Uvarint(b)
		numbers[i] = T(n)
		b = b[size:]
	}
	return b
}

// Fold adds numbers to a digest, one by one. For a fixed digest, different numbers give different
// results, and vice versa.
func Fold(digest uint64, numbers ...uint64) uint64 {
	for _, n := range numbers {
		digest = bits.RotateLeft64((digest^n)*0x9e3779b97f4a7c15, 32)
	}
	return digest
}
