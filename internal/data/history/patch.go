package history

import (
	"bytes"
	"encoding/binary"
	"math/bits"

	"pontoon/internal/data/codec"
)

// minMatch is the number of equal bytes that are worth an interruption of the new bytes in a patch. It is part of the
// format: another value would give other patches, and so other checksums than on the other members.
const minMatch = 8

// appendPatch appends a patch to dst that turns old into next. It is a list of changes, each with the number of bytes
// to keep, the number of old bytes to skip, and the new bytes, preceded by their number. The old bytes after the last
// change are kept.
//
// It takes linear time. It finds any number of changes that do not move the bytes after them, and one that does.
func appendPatch(dst, old, next []byte) []byte {
	for {
		same := commonPrefix(old, next)
		old = old[same:]
		next = next[same:]
		if len(old)+len(next) == 0 {
			return dst
		}
		skip, add := nextMatch(old, next)
		dst = codec.AppendNumbers(dst, same, skip, add)
		dst = append(dst, next[:add]...)
		old = old[skip:]
		next = next[add:]
	}
}

// nextMatch returns the positions in old and next from which both are equal again. These have the same distance either
// from the start or from the end. The larger the distance, the fewer positions it checks, so random values take little
// time. The positions that it checks are part of the format.
func nextMatch(old, next []byte) (skip, add int) {
	moved := len(old) - len(next)
	for add = 0; add < len(next); add += 1 + add/64 {
		if matchAt(old, next, add, add) {
			return add, add
		}
		if matchAt(old, next, add+moved, add) {
			return add + moved, add
		}
	}
	return len(old), len(next)
}

// matchAt reports whether old[i:] and next[j:] start with the same minMatch bytes, or are equal and shorter.
func matchAt(old, next []byte, i, j int) bool {
	if i < 0 || i >= len(old) {
		return false
	}
	if len(old)-i < minMatch || len(next)-j < minMatch {
		return len(old)-i == len(next)-j && bytes.Equal(old[i:], next[j:])
	}
	return binary.LittleEndian.Uint64(old[i:]) == binary.LittleEndian.Uint64(next[j:])
}

// commonPrefix returns the number of equal bytes at the start of a and b.
func commonPrefix(a, b []byte) (n int) {
	for ; len(a)-n >= 8 && len(b)-n >= 8; n += 8 {
		differ := binary.LittleEndian.Uint64(a[n:]) ^ binary.LittleEndian.Uint64(b[n:])
		if differ != 0 {
			return n + bits.TrailingZeros64(differ)/8
		}
	}
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// appendPatched appends the result of a patch for old to dst.
func appendPatched(dst, old, patch []byte) []byte {
	for len(patch) > 0 {
		var n [3]int
		patch = codec.ReadNumbers(patch, n[:])
		keep := n[0]
		skip := n[1]
		add := n[2]

		dst = append(dst, old[:keep]...)
		dst = append(dst, patch[:add]...)
		old = old[keep+skip:]
		patch = patch[add:]
	}
	return append(dst, old...)
}
