package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
)

// The file "synced" contains the number of writes that are on disk in the log. It is updated after
// each sync of the log, but usually not synced itself. After a power loss it may therefore be
// behind the log, but never ahead of it. A log that contains fewer writes is damaged, not just
// incomplete. The update writes 56 bytes and takes about a hundredth of the time of the sync.
//
// The file is synced whenever the term or the vote has changed, before a vote or an acknowledgment is sent. So damage
// to the last write cannot make a member forget a vote unnoticed, even after a power loss. Entries have less
// protection: if a power loss leaves the file behind the log, and the last write is damaged as well, that write looks
// incomplete.

// syncMark is the part of the log that is known to be on disk.
type syncMark struct {
	writes uint64 // number of writes, see log.go
	term   uint64 // term of the hard state
}

// Owner identifies the member that a data directory belongs to. Both the log and the file "synced" contain it, so the
// owner is known even if one of them is damaged.
type Owner struct {
	ClusterID uint64 `json:"cluster_id,string"`
	MemberID  uint64 `json:"member_id,string"`
	// FlagID is the value of --id with which the member joined. It differs from MemberID if the member has replaced
	// another one.
	FlagID uint64 `json:"flag_id,string"`
}

// ReadOwner returns the owner of the data in dir, or the zero value if there is none or it cannot be read. Load reports
// the errors.
func ReadOwner(dir string) Owner {
	s := &Store{Dir: dir}
	if retired, _ := s.Retired(); retired != nil {
		return retired.Owner
	}
	if _, owner, _ := s.readMark(); owner.MemberID != 0 {
		return owner
	}
	content, _ := readLog(s.LogDir()) // "synced" is written only when the log is loaded
	return content.meta.Owner
}

const (
	syncMarkSize  = 56
	syncMarkMagic = "PONTSYN3"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encode returns the content of the file: the magic, writes, term and the fields of o (8
// bytes each, little-endian), a CRC-32C of these, and 4 zero bytes.
func (m syncMark) encode(o Owner) []byte {
	b := append(make([]byte, 0, syncMarkSize), syncMarkMagic...)
	for _, v := range []uint64{m.writes, m.term, o.ClusterID, o.MemberID, o.FlagID} {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	return append(b, 0, 0, 0, 0)
}

func decodeSyncMark(b []byte) (m syncMark, o Owner, err error) {
	if len(b) != syncMarkSize {
		return m, o, errBadFormat
	}
	for i, v := range []*uint64{&m.writes, &m.term, &o.ClusterID, &o.MemberID, &o.FlagID} {
		*v = binary.LittleEndian.Uint64(b[len(syncMarkMagic)+8*i:])
	}
	if !bytes.Equal(m.encode(o), b) { // this checks the magic and the checksum
		return syncMark{}, Owner{}, errBadFormat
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

func (s *Store) markPath() string { return filepath.Join(s.Dir, "synced") }

// readMark returns the content of the file, or zero values if it has not been written yet.
func (s *Store) readMark() (syncMark, Owner, error) {
	b, err := os.ReadFile(s.markPath())
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return syncMark{}, Owner{}, nil
	case err != nil:
		return syncMark{}, Owner{}, err
	}
	return decodeSyncMark(b)
}

// openMark replaces the file with one that contains m, and opens it for setMark.
func (s *Store) openMark(m syncMark) error {
	s.writes.Store(m.writes)
	err := writeFileSync(s.markPath(), string(m.encode(s.meta.Owner)))
	if err == nil {
		s.markFile, err = os.OpenFile(s.markPath(), os.O_RDWR, 0)
	}
	if err != nil {
		return fmt.Errorf("%w: write %s: %w", ErrDisk, s.markPath(), err)
	}
	return nil
}

// setMark writes m to the file, without syncing it.
//
// The log must already have synced the writes in m. If the file were ahead of the log, an ordinary crash would look
// like damage. And StartLog reports the same count to the peers, to which it would look like a rollback.
func (s *Store) setMark(m syncMark) error {
	s.writes.Store(m.writes)
	_, err := s.markFile.WriteAt(m.encode(s.meta.Owner), 0)
	return err
}
