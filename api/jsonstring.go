package api

// This file encodes JSON strings without allocating.

const hexDigits = "0123456789abcdef"

// appendString appends s, which must be valid UTF-8, as a JSON string (RFC 8259, section 7). It escapes only what has
// to be escaped.
func appendString[T string | []byte](dst []byte, s T) []byte {
	return append(appendEscaped(append(dst, '"'), s), '"')
}

// appendEscaped appends s without the quotes. It works byte by byte, so text can be escaped in chunks, even if a chunk
// ends in the middle of a character.
func appendEscaped[T string | []byte](dst []byte, s T) []byte {
	plain := 0 // start of the bytes that have not been copied yet
	for i := range len(s) {
		c := s[i]
		if c >= 0x20 && c != '"' && c != '\\' && c != 0x7f {
			continue
		}
		dst = append(dst, s[plain:i]...)
		plain = i + 1
		switch c {
		case '"', '\\':
			dst = append(dst, '\\', c)
		case '\n':
			dst = append(dst, '\\', 'n')
		case '\r':
			dst = append(dst, '\\', 'r')
		case '\t':
			dst = append(dst, '\\', 't')
		default:
			dst = append(dst, '\\', 'u', '0', '0', hexDigits[c>>4], hexDigits[c&15])
		}
	}
	return append(dst, s[plain:]...)
}
