// Package bom recognizes byte order marks and UTF-16, which editors and shells on Windows often write.
package bom

import (
	"bytes"
	"errors"
	"regexp"
)

// asciiInUTF16 matches two ASCII characters in UTF-16, in either byte order.
var asciiInUTF16 = regexp.MustCompile(`^(([ -~]\x00){2}|(\x00[ -~]){2})`)

// Check returns an error with advice if the start of a file has a byte order mark or looks like UTF-16 (RFC 2781).
func Check(start []byte) error {
	const advice = "; save it as UTF-8 without a byte order mark"
	has := func(mark string) bool { return bytes.HasPrefix(start, []byte(mark)) }
	switch {
	case has("\ufeff"):
		return errors.New("the file starts with a byte order mark" + advice)
	case has("\xff\xfe"), has("\xfe\xff"), asciiInUTF16.Match(start):
		return errors.New("the file is in UTF-16" + advice)
	}
	return nil
}
