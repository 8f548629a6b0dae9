package kv

import (
	"errors"

	"github.com/cespare/xxhash/v2"

	"pontoon/internal/data/codec"
)

// Replicas compare their states at checkpoints, which are certain positions in the log. Checkpoint
// returns a checksum of two digests: State.Hash covers the current state, and trace covers all
// results since the previous checkpoint. Members exchange these numbers as Checksum commands.
//
// The trace starts again at each checkpoint, because snapshots do not contain it. So a replica that
// was restored from a snapshot can compare its trace from the second checkpoint on.
//
// A bit that flips in memory does not change the digests until its entry is accessed. WriteSnapshot
// detects it; the output can be discarded.

// ErrBroken reports that the state was corrupted in memory.
var ErrBroken = errors.New("the state in memory is corrupt")

// Checksum is the checksum of one member at a checkpoint.
type Checksum struct {
	Member     uint64
	Checkpoint bool   // this log entry is a checkpoint itself; only leaders propose these
	Index      uint64 // log index of the checkpoint that Sum belongs to, or 0 if the member has no checksum
	Sum        uint64
}

// AppendChecksum appends a log entry with a checksum to dst. A checkpoint has no batch identity,
// because only the leader proposes it.
func AppendChecksum(dst []byte, sum Checksum) []byte {
	c := AppendCommand(nil, &Command{Op: OpChecksum, Checksum: &sum})
	if sum.Checkpoint {
		return AppendBatch(dst, 0, 0, 0, c)
	}
	return AppendBatch(dst, sum.Member, 0, 1, c)
}

// Checksum returns the checksum in a batch from AppendChecksum, and whether there is one. Do not
// Apply such a batch.
func (b *Batch) Checksum() (sum Checksum, ok bool) {
	if len(b.Commands) != 1 || b.Commands[0].Op != OpChecksum {
		return sum, false
	}
	return *b.Commands[0].Checksum, true
}

// Checkpoint records that the log entry at index, which is a checkpoint, was applied, and returns
// the checksum of the state and of all results since the previous checkpoint. whole is false if
// there was no checkpoint since this state was created or read: then results are missing from the
// checksum, and it must not be compared.
func (s *State) Checkpoint(index uint64) (sum uint64, whole bool) {
	sum = codec.Fold(s.Hash(), s.trace)
	whole = s.hadCheckpoint
	s.applied = index
	s.trace = 0
	s.hadCheckpoint = true
	return sum, whole
}

// traceResult adds a result to the trace.
func (s *State) traceResult(r *Result) {
	out := &s.traceCoder
	out.Reset()
	r.code(out)
	s.trace = codec.Fold(s.trace, xxhash.Sum64(out.Encoded()))
	if len(out.Encoded()) > maxReusedTrace {
		*out = codec.Coder{}
	}
}

// maxReusedTrace is the size in bytes above which a result's buffer is not reused.
const maxReusedTrace = 64 << 10

// hashOf returns the hash of the encoding of x.
func hashOf(x interface{ code(*codec.Coder) }) uint64 {
	var out codec.Coder
	x.code(&out)
	return xxhash.Sum64(out.Encoded())
}
