package kv

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"iter"
	"slices"

	"github.com/cespare/xxhash/v2"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// Format of a snapshot file. Numbers of fixed size are little-endian.
//
//	8 bytes  magic
//	uint32   version
//	         the header part
//	uint32   checksum
//	         all other parts
//	uint32   checksum
//
// Each part:
//
//	byte     its type
//	uint32   length of the rest
//	         the encoding
//
// Each checksum is the CRC-32C of all bytes before it. Parts are sorted by type: first the totals,
// then one part for each replay window, lease, entry and so on, in the order of the state, and
// finally, regardless of its type, the hash of the state.
const (
	snapshotMagic   = "PONTSNAP"
	snapshotVersion = 1
)

const (
	partHeader    byte = iota + 1 // bytes for the caller
	partTotals                    // State.codeTotals
	partWindow                    // window
	partLease                     // lease
	partBlock                     // history.Blocks
	partBase                      // history.Bases
	partPage                      // history.Pages
	partEntry                     // record.Record
	partEvent                     // history.Recent
	partResult                    // storedResult
	partTombstone                 // digest
	partToken                     // token
	partMark                      // history.Times
	partHash                      // digest; always the last part
	partRestore                   // awaitedRestore; only in a closed cluster

	newestPart = partRestore
)

// MaxHeaderSize is the maximum size of a snapshot's header in bytes.
const MaxHeaderSize = 1 << 20

// codeTotals codes the values that occur once per state, including the retention of its history.
func (s *State) codeTotals(c *codec.Coder, retention *history.Retention) {
	codec.Number(c, &s.revision)
	codec.Number(c, &retention.Compacted)
	codec.Number(c, &s.clock)
	codec.Number(c, &s.leases.lastID)
	codec.Number(c, &s.applied)
	c.Bool(&s.tokens.required)
	codec.Number(c, &s.tokens.credentialChanges)
	codec.Number(c, &retention.Oldest)
	s.leases.epochs.code(c)
	retention.Limits.Code(c)
	c.Bool(&retention.Shortened)
	c.Bool(&retention.ShortenedForDisk)
	codec.Number(c, &s.tokens.revision)
	codec.Additions(c, codec.Addition{Used: s.tokens.revoked.byName.Len() > 0, Code: s.tokens.revoked.code})
}

// digest is a hash in a part of its own.
type digest uint64

func (d *digest) code(c *codec.Coder) { codec.Number(c, d) }

// snapshotWriter writes parts and checksums. After an error, all later writes return the same
// error.
type snapshotWriter struct {
	w     *bufio.Writer
	sum   uint32
	front []byte      // buffer for writePart
	out   codec.Coder // buffer for encode
	err   error
}

func (w *snapshotWriter) write(b []byte) {
	w.sum = crc32.Update(w.sum, castagnoli, b)
	_, w.err = w.w.Write(b)
}

func (w *snapshotWriter) writeChecksum() { w.write(binary.LittleEndian.AppendUint32(nil, w.sum)) }

func (w *snapshotWriter) writePart(part byte, b []byte) {
	w.front = append(w.front[:0], part)
	w.front = binary.LittleEndian.AppendUint32(w.front, uint32(len(b)))
	w.write(w.front)
	w.write(b)
}

func (w *snapshotWriter) writeParts(part byte, all iter.Seq[[]byte]) {
	for b := range all {
		w.writePart(part, b)
	}
}

// encode writes a value as a part, with its method code, and returns the hash of its encoding.
func (w *snapshotWriter) encode(part byte, code func(*codec.Coder)) uint64 {
	w.out.Reset()
	code(&w.out)
	w.writePart(part, w.out.Encoded())
	return xxhash.Sum64(w.out.Encoded())
}

// WriteSnapshot writes the state to w. header is for the caller, and has at most MaxHeaderSize
// bytes. The same state gives the same bytes on every replica. s is not changed, but must not
// change during the call; use a Clone otherwise.
//
// WriteSnapshot computes the hash of what it writes. If it differs from Hash, the state was
// corrupted in memory and must not be served: the error then wraps ErrBroken.
func WriteSnapshot(w io.Writer, header []byte, s *State) error {
	if len(header) > MaxHeaderSize {
		return fmt.Errorf("kv: write snapshot: the header can have %d bytes, not %d", MaxHeaderSize, len(header))
	}

	out := snapshotWriter{w: bufio.NewWriterSize(w, 64<<10)}
	out.write(binary.LittleEndian.AppendUint32([]byte(snapshotMagic), snapshotVersion))
	out.writePart(partHeader, header)
	out.writeChecksum()

	want := s.Hash() // s must not be used after writeState, which releases its archive
	hash := digest(out.writeState(s))
	if out.err == nil && uint64(hash) != want {
		return fmt.Errorf("kv: write snapshot: %w", ErrBroken)
	}
	out.encode(partHash, hash.code)
	out.writeChecksum()
	if err := out.w.Flush(); err != nil {
		return fmt.Errorf("kv: write snapshot: %w", err)
	}
	return nil
}

// writeState writes all of s, and returns the hash of what it has written.
func (w *snapshotWriter) writeState(s *State) uint64 {
	retention := s.history.Retention()
	w.encode(partTotals, func(c *codec.Coder) { s.codeTotals(c, &retention) })
	for i := range s.windows {
		w.encode(partWindow, s.windows[i].code)
	}

	// seen is a copy whose sums are computed again, from what is written.
	seen := *s
	seen.sum = 0
	seen.leases.sum = 0
	seen.idempotency.sum = 0
	seen.idempotency.tombstoneSum = 0
	seen.tokens.sum = 0

	for _, l := range s.leases.byID.Scan {
		seen.leases.sum += w.encode(partLease, l.code)
	}
	past := history.NewEncoder(&s.history)
	w.writeParts(partBlock, past.Encode(history.Blocks))
	w.writeParts(partBase, past.Encode(history.Bases))
	w.writeParts(partPage, past.Encode(history.Pages))

	// Writing the entries takes most of the time. Meanwhile, the store drops old blocks, and s must not keep them in
	// memory.
	seen.history = history.NewRecorder(retention)
	s = &seen
	s.items.Scan(func(r record.Record) bool {
		w.writePart(partEntry, r.Bytes())
		seen.sum += r.Hash()
		return w.err == nil
	})
	w.writeParts(partEvent, past.Encode(history.Recent))
	for _, k := range s.idempotency.results.Scan {
		seen.idempotency.sum += w.encode(partResult, k.code)
	}
	for _, hash := range s.idempotency.tombstones {
		tomb := digest(hash)
		w.encode(partTombstone, tomb.code)
		seen.idempotency.tombstoneSum += hash
	}
	for _, t := range s.tokens.byName.Scan {
		seen.tokens.sum += w.encode(partToken, t.code)
	}
	w.writeParts(partMark, past.Encode(history.Times))
	if s.restore.closed {
		w.encode(partRestore, s.restore.code)
	}
	return seen.hashWith(past.Digest())
}

// ReadSnapshot reads a file from WriteSnapshot, up to the end of r. If the file is truncated, too
// long or has any wrong bit, the error wraps ErrCorrupt or ErrUnknownVersion, otherwise the error of
// r. Memory use is proportional to what was read, even if a length in the file is wrong.
func ReadSnapshot(r io.Reader) (header []byte, s *State, err error) {
	return readSnapshot(r, history.Decoder{})
}

func readSnapshot(r io.Reader, past history.Decoder) (header []byte, s *State, err error) {
	b := stateBuilder{state: NewState(), history: past}
	header, err = readParts(r, b.addPart)
	if err != nil {
		return nil, nil, fmt.Errorf("kv: read snapshot: %w", err)
	}
	if err := b.finish(); err != nil {
		return nil, nil, fmt.Errorf("kv: read snapshot: %w", err)
	}
	return header, b.state, nil
}

// stateBuilder creates a state from the parts of a snapshot.
type stateBuilder struct {
	state *State
	in    codec.Coder // reused for all parts, to avoid an allocation for each

	// These parts can only be used when all others have been read.
	retention history.Retention
	history   history.Decoder
	hash      digest
}

func (b *stateBuilder) addPart(part byte, content []byte) error {
	s := b.state
	b.in = codec.Decoder(content)
	in := &b.in

	switch part {
	case partTotals:
		s.leases.epochs = epochs{} // decoding appends to its list
		s.codeTotals(in, &b.retention)
	case partWindow:
		s.windows = append(s.windows, codec.Decode(in, (*window).code))
	case partLease:
		s.leases.set(codec.Decode(in, (*lease).code))
	case partEntry:
		r, err := record.Read(content)
		if err != nil {
			return err
		}
		s.items.Load(r)
		s.updateSums(record.None, r)
		b.history.Share(r)
		return nil
	case partResult:
		s.idempotency.add(codec.Decode(in, (*storedResult).code))
	case partTombstone:
		s.idempotency.addTombstone(uint64(codec.Decode(in, (*digest).code)))
	case partToken:
		s.tokens.set(codec.Decode(in, (*token).code))
	case partBlock:
		return b.history.Decode(history.Blocks, content)
	case partBase:
		return b.history.Decode(history.Bases, content)
	case partPage:
		return b.history.Decode(history.Pages, content)
	case partEvent:
		return b.history.Decode(history.Recent, content)
	case partMark:
		return b.history.Decode(history.Times, content)
	case partRestore:
		s.restore.code(in)
	case partHash:
		b.hash.code(in)
	}
	return in.End()
}

// finish creates the history, and verifies the hash of the complete state.
func (b *stateBuilder) finish() error {
	s := b.state
	past, err := b.history.Finish(b.retention, s.revision, s.items)
	if err != nil {
		return err
	}
	s.history = past
	s.countUsage()

	if hash := s.Hash(); hash != uint64(b.hash) {
		return fmt.Errorf("the state has hash %016x instead of %016x: %w", hash, b.hash, codec.ErrCorrupt)
	}
	return nil
}

// VerifySnapshot checks that a file is complete and undamaged, and returns its header. It needs
// memory for the largest part only. It does not check the content, which WriteSnapshot has done.
func VerifySnapshot(r io.Reader) (header []byte, err error) {
	header, err = readParts(r, func(byte, []byte) error { return nil })
	if err != nil {
		return nil, fmt.Errorf("kv: verify snapshot: %w", err)
	}
	return header, nil
}

// ReadSnapshotHeader returns the header of a file. It does not check the rest of the file.
func ReadSnapshotHeader(r io.Reader) (header []byte, err error) {
	in := snapshotReader{r: bufio.NewReader(r), sum: crc32.New(castagnoli)}
	if header, err = in.readHeader(); err != nil {
		return nil, fmt.Errorf("kv: read snapshot header: %w", err)
	}
	return header, nil
}

// snapshotReader reads parts and verifies checksums.
type snapshotReader struct {
	r   *bufio.Reader
	sum hash.Hash32
	buf []byte // result of the last read
}

// read returns the next n bytes, which are valid until the next call. It allocates memory only as
// data arrives, because n may be damaged.
func (r *snapshotReader) read(n int) ([]byte, error) {
	r.buf = r.buf[:0]
	for len(r.buf) < n {
		start := len(r.buf)
		more := min(n-len(r.buf), 1<<20)
		r.buf = slices.Grow(r.buf, more)[:start+more]
		_, err := io.ReadFull(r.r, r.buf[start:])
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, fmt.Errorf("the file is truncated: %w", codec.ErrCorrupt)
		}
		if err != nil {
			return nil, err
		}
	}
	r.sum.Write(r.buf)
	return r.buf, nil
}

func (r *snapshotReader) verifyChecksum() error {
	sum := r.sum.Sum32()
	b, err := r.read(4)
	if err != nil {
		return err
	}
	if binary.LittleEndian.Uint32(b) != sum {
		return fmt.Errorf("checksum mismatch: %w", codec.ErrCorrupt)
	}
	return nil
}

// crcResidue is the CRC-32C of any data that is followed by its own CRC-32C.
const crcResidue = 0x48674bc7

// newerOrDamaged returns the error for an unknown number: ErrUnknownVersion if the file ends with a
// valid checksum, as every version of the format does, otherwise ErrCorrupt.
func (r *snapshotReader) newerOrDamaged(what string, number any) error {
	if _, err := io.Copy(r.sum, r.r); err != nil {
		return err
	}
	if r.sum.Sum32() != crcResidue {
		return fmt.Errorf("unknown %s %v and a checksum mismatch: %w", what, number, codec.ErrCorrupt)
	}
	return fmt.Errorf("unknown %s %v: %w", what, number, codec.ErrUnknownVersion)
}

func (r *snapshotReader) readPart() (part byte, content []byte, err error) {
	b, err := r.read(5)
	if err != nil {
		return 0, nil, err
	}
	part = b[0]
	content, err = r.read(int(binary.LittleEndian.Uint32(b[1:])))
	return part, content, err
}

func (r *snapshotReader) readHeader() ([]byte, error) {
	b, err := r.read(len(snapshotMagic) + 4)
	if err != nil {
		return nil, err
	}
	if string(b[:len(snapshotMagic)]) != snapshotMagic {
		return nil, fmt.Errorf("not a snapshot: %w", codec.ErrCorrupt)
	}
	if v := binary.LittleEndian.Uint32(b[len(snapshotMagic):]); v != snapshotVersion {
		return nil, r.newerOrDamaged("version", v)
	}

	part, content, err := r.readPart()
	if err != nil {
		return nil, err
	}
	if part != partHeader || len(content) > MaxHeaderSize {
		return nil, fmt.Errorf("the header is missing or too long: %w", codec.ErrCorrupt)
	}
	content = slices.Clone(content)
	return content, r.verifyChecksum()
}

// readParts reads a file, verifies it, and calls f for each part after the header.
func readParts(r io.Reader, f func(part byte, content []byte) error) (header []byte, err error) {
	in := snapshotReader{r: bufio.NewReaderSize(r, 64<<10), sum: crc32.New(castagnoli)}
	if header, err = in.readHeader(); err != nil {
		return nil, err
	}

	for last := partTotals; last != partHash; {
		part, content, err := in.readPart()
		switch {
		case err != nil:
			return nil, err
		case part > newestPart:
			return nil, in.newerOrDamaged("part", part)
		case part < last && part != partHash:
			return nil, fmt.Errorf("part %d after %d: %w", part, last, codec.ErrCorrupt)
		}
		if err := f(part, content); err != nil {
			return nil, fmt.Errorf("part %d: %w", part, err)
		}
		last = part
	}

	if err := in.verifyChecksum(); err != nil {
		return nil, err
	}

	_, err = in.r.ReadByte()
	if err == nil {
		return nil, fmt.Errorf("unexpected data at the end of the file: %w", codec.ErrCorrupt)
	}
	if err != io.EOF {
		return nil, err
	}
	return header, nil
}
