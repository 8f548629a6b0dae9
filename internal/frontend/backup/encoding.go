package backup

// This file recognizes the forms in which a backup is stored. Signatures and checksums cover the stored bytes, so they
// are checked before any of this is removed.

import (
	"bufio"
	"errors"
	"io"
	"strings"

	"filippo.io/age/armor"

	"pontoon/internal/base/textfile"
	"pontoon/internal/data/etcdsnap"
)

// ageHeader is the start of an age-encrypted file without armor.
const ageHeader = "age-encryption.org/"

// decode returns the text of a backup without its ASCII armor, if any, and reports whether it is encrypted. Armor may
// be in any encoding, because decryption detects any change.
func decode(stored io.Reader) (content io.Reader, encrypted bool, err error) {
	raw := bufio.NewReader(stored)
	head, err := textfile.Peek(raw)
	if err != nil {
		return nil, false, err
	}
	var start [2]byte
	copy(start[:], head)
	if hint := etcdsnap.CompressionHint(start); hint != "" {
		return nil, false, errors.New("this file is " + hint)
	}

	if strings.HasPrefix(strings.TrimSpace(head), armor.Header) {
		return armor.NewReader(textfile.NewReader(raw)), true, nil
	}
	return textfile.NewBackupReader(raw), strings.HasPrefix(head, ageHeader), nil
}
