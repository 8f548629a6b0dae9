package backup

// This file recognizes the forms in which a backup is stored. Signatures and checksums cover the stored bytes, so they
// are checked before any of this is removed.

import (
	"bufio"
	"errors"
	"io"
	"slices"
	"strings"

	"filippo.io/age/armor"

	"pontoon/internal/base/textfile"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/etcdsnap"
)

// ageHeader is the start of an age-encrypted file without armor.
const ageHeader = "age-encryption.org/"

// utf16Starts are the first bytes of a backup in UTF-16: a byte order mark, or the first brace, in either byte order.
var utf16Starts = []string{"\xff\xfe", "\xfe\xff", "{\x00", "\x00{"}

var errUTF16 = errors.New("the file is in UTF-16, as PowerShell writes redirected output; " +
	"that can also change values, so write the backup with pontoon backup FILE")

// decode returns a backup without its byte order mark and its ASCII armor, if any, and reports whether it is encrypted.
// It accepts UTF-16 only for armor, because decryption detects any change.
func decode(stored io.Reader) (content io.Reader, encrypted bool, err error) {
	raw := bufio.NewReaderSize(stored, backupfile.BufferSize)
	magic, err := peek(raw, 2)
	if err != nil {
		return nil, false, err
	}
	if magic == `{"` { // the usual case needs no conversion, which would read only 4 KiB at a time
		return raw, false, nil
	}
	var start [2]byte
	copy(start[:], magic)
	if hint := etcdsnap.CompressionHint(start); hint != "" {
		return nil, false, errors.New("this file is " + hint)
	}

	const maxSpace = 1024 // that age accepts before the armor
	text := bufio.NewReader(textfile.NewReader(raw))
	head, err := peek(text, maxSpace+len(armor.Header))
	switch {
	case err != nil:
		return nil, false, err
	case strings.HasPrefix(strings.TrimSpace(head), armor.Header):
		return armor.NewReader(text), true, nil
	case slices.Contains(utf16Starts, magic):
		return nil, false, errUTF16
	}
	return text, strings.HasPrefix(head, ageHeader), nil
}

// peek returns the next n bytes of r without consuming them, or fewer if r ends.
func peek(r *bufio.Reader, n int) (string, error) {
	head, err := r.Peek(n)
	if err != nil && err != io.EOF { // not errors.Is: the error for a lost connection may wrap io.EOF
		return "", err
	}
	return string(head), nil
}
