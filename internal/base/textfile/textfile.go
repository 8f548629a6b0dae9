// Package textfile reads text as editors and shells save it, particularly on Windows. It removes a byte order mark, and
// converts UTF-16 that has one to UTF-8. Invalid UTF-16 is an error. All other input is returned unchanged, even invalid
// UTF-8, so that the parser can report it.
package textfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrInvalidUTF16 is the error for text that cannot be converted without changing it.
var ErrInvalidUTF16 = errors.New("the text is not valid UTF-16, because it contains half of a character; " +
	"correct the file, and save it as UTF-8")

// decoder stops at invalid UTF-16, which x/text would silently replace with U+FFFD. It converts a single text.
type decoder struct {
	transform.Transformer
	mark string // the first two bytes
}

// newDecoder does not use unicode.UTF8BOM, which would silently replace invalid bytes.
func newDecoder() *decoder { return &decoder{Transformer: unicode.BOMOverride(transform.Nop)} }

var byteOrders = map[string]binary.ByteOrder{"\xff\xfe": binary.LittleEndian, "\xfe\xff": binary.BigEndian}

func (d *decoder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	if d.mark == "" && len(src) >= 2 {
		d.mark = string(src[:2])
	}
	order, isUTF16 := byteOrders[d.mark]
	if !isUTF16 {
		return d.Transformer.Transform(dst, src, atEOF)
	}

	const longestChar = 4
	valid := validBytes(src, order)
	nDst, nSrc, err = d.Transformer.Transform(dst, src[:valid], true)
	switch {
	case err != nil || valid == len(src):
		return nDst, nSrc, err
	case !atEOF && len(src)-valid < longestChar:
		return nDst, nSrc, transform.ErrShortSrc
	}
	return nDst, nSrc, ErrInvalidUTF16
}

// validBytes returns the length of the complete characters at the start of text, which is in UTF-16.
func validBytes(text []byte, order binary.ByteOrder) (n int) {
	unit := func(i int) rune { return rune(order.Uint16(text[i:])) }
	for {
		switch {
		case n+2 <= len(text) && !utf16.IsSurrogate(unit(n)):
			n += 2
		case n+4 <= len(text) && utf16.DecodeRune(unit(n), unit(n+2)) != utf8.RuneError:
			n += 4
		default:
			return n
		}
	}
}

// NewReader returns a reader for the text in r. It passes on the errors of r unchanged.
func NewReader(r io.Reader) io.Reader { return transform.NewReader(r, newDecoder()) }

// Decode returns a copy of the text in data. For UTF-16, the copy can be up to 1.5 times as long as data.
func Decode(data []byte) ([]byte, error) {
	text, _, err := transform.Bytes(newDecoder(), data)
	return text, err
}

// Read returns the text in a file.
func Read(name string) ([]byte, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	text, err := Decode(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return text, nil
}
