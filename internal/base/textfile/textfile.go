// Package textfile reads text as editors and shells save it, particularly on Windows. It removes a byte order mark, and
// converts UTF-16 that has one to UTF-8. All other input is returned unchanged, even invalid UTF-8, so that the parser
// can report it.
package textfile

import (
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// newDecoder does not use unicode.UTF8BOM, which would silently replace invalid bytes.
func newDecoder() transform.Transformer { return unicode.BOMOverride(transform.Nop) }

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
	return Decode(data)
}
