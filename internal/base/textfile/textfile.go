// Package textfile reads text as editors and shells save it, particularly on Windows. It removes a byte order mark, and
// converts UTF-16 that has one to UTF-8. Invalid UTF-16 is an error. All other input is returned unchanged, even invalid
// UTF-8, so that the parser can report it.
package textfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"regexp"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// EncodingError is the error for text whose encoding is not accepted.
type EncodingError string

func (e EncodingError) Error() string { return string(e) }

const (
	errInvalidUTF16 EncodingError = "the text is not valid UTF-16, because it contains half of a character; " +
		"correct the file, and save it as UTF-8"
	errNoMark EncodingError = "the text is in UTF-16 without a byte order mark; save it as UTF-8"
	errBackup EncodingError = "the file is in UTF-16, as PowerShell writes redirected output; " +
		"that can also change values, so use pontoon backup FILE or pontoon export --prefix P DIR"
)

// ByteOrderMark is the mark in UTF-8. It can also appear where a file was copied into other text.
const ByteOrderMark = "\ufeff"

var byteOrders = map[string]binary.ByteOrder{"\xff\xfe": binary.LittleEndian, "\xfe\xff": binary.BigEndian}

// unmarkedUTF16 matches two ASCII characters in either byte order.
var unmarkedUTF16 = regexp.MustCompile(`^(([\t-~]\x00){2}|(\x00[\t-~]){2})`)

// decoder converts one text from UTF-16. It stops at invalid UTF-16, which x/text would silently replace with U+FFFD.
type decoder struct {
	transform.Transformer
	order binary.ByteOrder
}

// decoderFor returns the decoder for a text, or nil if it does not start with the byte order mark of UTF-16.
func decoderFor(start []byte) *decoder {
	order, isUTF16 := byteOrders[string(start[:min(len(start), 2)])]
	if !isUTF16 {
		return nil
	}
	return &decoder{Transformer: unicode.BOMOverride(transform.Nop), order: order}
}

func (d *decoder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	const longestChar = 4
	valid := validBytes(src, d.order)
	nDst, nSrc, err = d.Transformer.Transform(dst, src[:valid], true)
	switch {
	case err != nil || valid == len(src):
		return nDst, nSrc, err
	case !atEOF && len(src)-valid < longestChar:
		return nDst, nSrc, transform.ErrShortSrc
	}
	return nDst, nSrc, errInvalidUTF16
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
func NewReader(r io.Reader) io.Reader { return &reader{saved: r} }

// NewBackupReader is like NewReader, but refuses UTF-16. A user can check the values in an import, but trusts a backup
// to be exact.
func NewBackupReader(r io.Reader) io.Reader { return &reader{saved: r, isBackup: true} }

// reader recognizes the encoding in its first Read. For UTF-8, later calls go straight to the saved file.
type reader struct {
	saved    io.Reader
	isBackup bool

	text io.Reader
	err  error // of open
}

func (r *reader) Read(p []byte) (int, error) {
	if r.text == nil && r.err == nil {
		r.text, r.err = r.open()
	}
	if r.err != nil {
		return 0, r.err
	}
	return r.text.Read(p)
}

func (r *reader) open() (io.Reader, error) {
	const startBytes = 4
	saved := bufio.NewReaderSize(r.saved, startBytes) // larger reads bypass the buffer
	start, err := saved.Peek(startBytes)
	if err != nil && err != io.EOF { // not errors.Is: the error for a lost connection may wrap io.EOF
		return nil, err
	}

	d := decoderFor(start)
	lacksMark := unmarkedUTF16.Match(start)
	switch {
	case r.isBackup && (d != nil || lacksMark):
		return nil, errBackup
	case lacksMark:
		return nil, errNoMark
	case d != nil:
		return transform.NewReader(saved, d), nil
	case bytes.HasPrefix(start, []byte(ByteOrderMark)):
		_, err := saved.Discard(len(ByteOrderMark))
		return saved, err
	}
	return saved, nil
}

// Peek returns the text in a full buffer of r without consuming it, so that the caller can recognize a format. It is
// shorter if r ends, or contains invalid UTF-16.
func Peek(r *bufio.Reader) (string, error) {
	start, err := r.Peek(r.Size())
	if err != nil && err != io.EOF {
		return "", err
	}
	text, _ := Decode(start) // the buffer may end within a character; a reader reports the other errors
	return string(text), nil
}

// Decode returns a copy of the text in data, up to any error. For UTF-16, the copy can be up to 1.5 times as long as
// data.
func Decode(data []byte) ([]byte, error) {
	d := decoderFor(data)
	if d == nil {
		return bytes.Clone(bytes.TrimPrefix(data, []byte(ByteOrderMark))), nil
	}
	text, _, err := transform.Bytes(d, data)
	return text, err
}

// joinedMarks matches the marks that remain where files were concatenated.
var joinedMarks = regexp.MustCompile(`(?m)^` + ByteOrderMark)

// ReadAll returns the text in r, which may consist of several files, as certificates and secrets often do. It removes a
// byte order mark from the start of each line, because a PEM decoder would silently skip the certificate after it.
func ReadAll(r io.Reader) ([]byte, error) {
	text, err := io.ReadAll(NewReader(r))
	return joinedMarks.ReplaceAll(text, nil), err
}

// Read is like ReadAll, for the file with this name.
func Read(name string) ([]byte, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	text, err := ReadAll(bytes.NewReader(data))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return text, nil
}
