package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
)

// The file "synced" contains the number of writes that are on disk in the log. It is updated after
// each sync of the log, but usually not synced itself. After a power loss it may therefore be
// behind the log, but never ahead of it. A log that contains fewer writes is damaged, not just
// incomplete. The update writes 48 bytes and takes about a hundredth of the time of the sync.
//
// Term and vote are never behind: if one of them has changed, the file is synced before any message
// of the new term is sent. Recovery relies on this (docs/decisions/recovering.md).

// syncMark is the part of the log that is known to be on disk.
type syncMark struct {
	writes uint64 // number of writes, see log.go
	term   uint64 // term of the hard state
}

// owner identifies the member that the log belongs to. The log's own metadata contains the same,
// but is not available if the log is lost.
type owner struct{ cluster, member uint64 }

const (
	syncMarkSize  = 48
	syncMarkMagic = "PONTSYN2"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encode returns the content of the file: the magic, writes, term, cluster ID and member ID (8
// bytes each, little-endian), a CRC-32C of these, and 4 zero bytes.
func (m syncMark) encode(o owner) []byte {
	b := append(make([]byte, 0, syncMarkSize), syncMarkMagic...)
	for _, v := range []uint64{m.writes, m.term, o.cluster, o.member} {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	return append(b, 0, 0, 0, 0)
}

func decodeSyncMark(b []byte) (m syncMark, o owner, err error) {
	if len(b) != syncMarkSize {
		return m, o, errBadFormat
	}
	for i, v := range []*uint64{&m.writes, &m.term, &o.cluster, &o.member} {
		*v = binary.LittleEndian.Uint64(b[8+8*i:])
	}
	if !bytes.Equal(m.encode(o), b) {
		return syncMark{}, owner{}, errBadFormat
	}
	return m, o, nil
}

// errBadFormat is returned for files that are damaged or were written by another program.
var errBadFormat = errors.New("unexpected file format")

// check returns an error if the log c does not contain everything that had been synced.
func (m syncMark) check(c *logContent) error {
	switch {
	case c.writes < m.writes:
		return fmt.Errorf("it ends after write %d, but write %d had been synced", c.writes, m.writes)
	case c.hard.GetTerm() < m.term:
		return fmt.Errorf("it ends in term %d, but term %d had been synced", c.hard.GetTerm(), m.term)
	}
	return nil
}

// openMark opens the file, or creates it for a new log.
func (d *Store) openMark() (err error) {
	path := filepath.Join(d.Dir, "synced")
	defer func() {
		if err != nil && !errors.Is(err, ErrRefused) {
			err = fmt.Errorf("%w: open %s: %w", ErrDisk, path, err)
		}
	}()
	if d.markFile, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return err
	}
	b, err := io.ReadAll(d.markFile)
	if err != nil {
		return err
	}
	if len(b) == 0 {
		if _, err := d.markFile.WriteAt(syncMark{}.encode(owner{}), 0); err != nil {
			return err
		}
		return errors.Join(d.markFile.Sync(), syncDir(d.Dir))
	}
	if d.mark, d.owner, err = decodeSyncMark(b); err != nil {
		return fmt.Errorf("%w: %s is damaged: %w; it only protects against a truncated log: "+
			"if the disk is healthy, delete it", ErrRefused, path, err)
	}
	return nil
}

// setMark writes m to the file, and syncs the file if sync is set.
func (d *Store) setMark(m syncMark, sync bool) error {
	if m == d.mark && !sync {
		return nil
	}
	d.mark = m
	if _, err := d.markFile.WriteAt(m.encode(d.owner), 0); err != nil || !sync {
		return err
	}
	return d.markFile.Sync()
}
