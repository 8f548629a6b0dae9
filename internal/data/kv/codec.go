package kv

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/record"
)

// Format of a log entry:
//
//	byte    version
//	uint32  CRC-32C of everything after it, little-endian
//	        the batch, by Batch.code
//
// Each request handler encodes its command, and the proposer joins the encoded commands to a batch.
// A member that does not know a part of an entry refuses the entire entry, because skipping the
// part would make the replicas differ.
const (
	batchVersion  = 1
	batchHeadSize = 5
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// AppendCommand appends the encoding of one command to dst, without the fields that its Op does not
// use. It also encodes an invalid command; see CheckCommand.
func AppendCommand(dst []byte, c *Command) []byte {
	out := codec.Encoder(slices.Grow(dst, 64+len(c.Key)+len(c.Value)))
	c.code(&out)
	return out.Encoded()
}

// CheckCommand returns an error if DecodeBatch would refuse a command that AppendCommand has encoded. Such a command
// must never be committed: every member would stop at its log entry, and again after each restart.
func CheckCommand(encoded []byte) error {
	var c Command
	in := codec.Decoder(encoded)
	c.code(&in)
	if err := in.End(); err != nil {
		return err
	}
	return c.Validate()
}

// AppendBatch appends a log entry to dst. Each element of commands is the result of AppendCommand
// for one command.
func AppendBatch(dst []byte, member, incarnation, seq uint64, commands ...[]byte) []byte {
	size := batchHeadSize + 4*binary.MaxVarintLen64
	for _, c := range commands {
		size += len(c)
	}

	start := len(dst)
	dst = append(slices.Grow(dst, size), batchVersion, 0, 0, 0, 0)
	dst = codec.AppendNumbers(dst, member, incarnation, seq, uint64(len(commands)))
	for _, c := range commands {
		dst = append(dst, c...)
	}
	binary.LittleEndian.PutUint32(dst[start+1:], crc32.Checksum(dst[start+batchHeadSize:], castagnoli))
	return dst
}

// DecodeBatch decodes one log entry into b, and reuses the memory of b.Commands.
//
// Values share the memory of data, which must not be modified while b is in use. After an error,
// which wraps ErrCorrupt or ErrUnknownVersion, b has no commands.
func DecodeBatch(data []byte, b *Batch) error {
	clear(b.Commands) // so that the rest of a longer previous batch does not stay in memory
	*b = Batch{Commands: b.Commands[:0]}
	if err := b.decode(data); err != nil {
		clear(b.Commands)
		b.Commands = b.Commands[:0]
		return fmt.Errorf("kv: log entry: %w", err)
	}
	return nil
}

func (b *Batch) decode(data []byte) error {
	switch {
	case len(data) < batchHeadSize:
		return fmt.Errorf("too short, with %d bytes: %w", len(data), codec.ErrCorrupt)
	case data[0] != batchVersion:
		return fmt.Errorf("version %d: %w", data[0], codec.ErrUnknownVersion)
	case crc32.Checksum(data[batchHeadSize:], castagnoli) != binary.LittleEndian.Uint32(data[1:]):
		return fmt.Errorf("checksum mismatch: %w", codec.ErrCorrupt)
	}

	in := codec.Decoder(data[batchHeadSize:])
	b.code(&in)
	if err := in.End(); err != nil {
		return err
	}
	if err := b.validate(); err != nil {
		return fmt.Errorf("%w: %w", err, codec.ErrCorrupt)
	}
	return nil
}

// BatchIncarnation returns the incarnation in which a member proposed an encoded batch, or 0 if it did
// not. It decodes only the first numbers, and does not verify the checksum.
func BatchIncarnation(data []byte, member uint64) (incarnation uint64) {
	if len(data) < batchHeadSize {
		return 0
	}
	in := codec.Decoder(data[batchHeadSize:])
	var owner uint64
	codec.Number(&in, &owner)
	codec.Number(&in, &incarnation)
	if owner != member || in.Err() != nil {
		return 0
	}
	return incarnation
}

func (b *Batch) code(c *codec.Coder) {
	codec.Number(c, &b.Member)
	codec.Number(c, &b.Incarnation)
	codec.Number(c, &b.Seq)
	codec.List(c, &b.Commands, func(m *Command) { m.code(c) })
}

func (cmd *Command) code(c *codec.Coder) {
	cmd.codeRestoreAndOp(c)
	if !cmd.Op.known() {
		c.Fail(fmt.Errorf("op %d: %w", cmd.Op, codec.ErrUnknownVersion))
		return
	}

	op := cmd.operation()
	for _, f := range op.fields {
		cmd.codeField(c, f)
	}
	if !op.noSender {
		cmd.codeRequest(c)
	}
}

// field identifies a field of Command in operation.fields. The numbers are not part of the log format.
type field uint8

const (
	fieldKey field = iota
	fieldValue
	fieldIf
	fieldTTL
	fieldLease
	fieldSpan
	fieldTxn
	fieldAdvance
	fieldChecksum
	fieldRevision
	fieldHistoryLimits
	fieldToken
	fieldUpdate
	fieldSaved
	fieldAuth
	fieldAssumption
)

func (cmd *Command) codeField(c *codec.Coder, f field) {
	switch f {
	case fieldKey:
		c.String(&cmd.Key)
	case fieldValue:
		c.Bytes(&cmd.Value)
	case fieldIf:
		cmd.If.code(c)
	case fieldTTL:
		c.Duration(&cmd.TTL, MaxTTL)
	case fieldLease:
		codec.Number(c, &cmd.Lease)
	case fieldSpan:
		codeSpan(c, &cmd.Span)
	case fieldTxn:
		if codec.Present(c, &cmd.Txn) {
			cmd.Txn.code(c, 0)
		}
	case fieldAssumption:
		if codec.Present(c, &cmd.Assumption) {
			cmd.Assumption.code(c)
		}
	case fieldAdvance:
		cmd.Advance.code(c)
	case fieldChecksum:
		if codec.Present(c, &cmd.Checksum) {
			cmd.Checksum.code(c)
		}
	case fieldRevision:
		codec.Number(c, &cmd.Revision)
	case fieldHistoryLimits:
		if codec.Present(c, &cmd.Limits) {
			cmd.Limits.Code(c)
		}
	case fieldToken:
		if codec.Present(c, &cmd.Token) {
			cmd.Token.code(c)
			cmd.Token.Limits.code(c)
		}
	case fieldUpdate:
		if codec.Present(c, &cmd.Update) {
			cmd.Update.code(c)
		}
	case fieldSaved:
		codec.List(c, &cmd.Saved, func(t *SavedToken) { t.code(c) })
	case fieldAuth:
		if codec.Present(c, &cmd.Auth) {
			cmd.Auth.code(c)
		}
	default:
		c.Fail(fmt.Errorf("field %d has no encoding", f))
	}
}

// codeRequest encodes or decodes the fields that a client's request can have with any operation.
func (cmd *Command) codeRequest(c *codec.Coder) {
	c.String(&cmd.By)
	codec.Number(c, &cmd.Credentials.Secret)
	codec.Number(c, &cmd.Credentials.Version)
	codec.Number(c, &cmd.Wall)
	if codec.Present(c, &cmd.IdempotencyKey) {
		cmd.IdempotencyKey.code(c)
	}
}

func codeSpan(c *codec.Coder, s *record.Span) {
	c.String(&s.Start)
	c.String(&s.End)
}

func (p *Precondition) code(c *codec.Coder) {
	codec.Number(c, &p.Kind)
	if p.Kind == CheckAnyOf || p.Kind == CheckNoneOf {
		codec.List(c, &p.Revisions, func(revision *int64) { codec.Number(c, revision) })
	}
}

func (a *ClockAdvance) code(c *codec.Coder) {
	codec.Number(c, &a.Clock)
	codec.Number(c, &a.Wall)
	codec.Number(c, &a.Seen)
	codec.Number(c, &a.Term)
	a.codeRenewed(c)
}

// codeRenewed codes the distances between the IDs, modulo 2^64, because they take fewer bytes than the IDs do.
func (a *ClockAdvance) codeRenewed(c *codec.Coder) {
	last := int64(0)
	codec.List(c, &a.Renewed, func(id *int64) {
		distance := *id - last
		codec.Number(c, &distance)
		last += distance
		*id = last
	})
}

func (s *Checksum) code(c *codec.Coder) {
	codec.Number(c, &s.Member)
	c.Bool(&s.Checkpoint)
	codec.Number(c, &s.Index)
	codec.Number(c, &s.Sum)
}

func (k *IdempotencyKey) code(c *codec.Coder) {
	c.String(&k.Key)
	c.Fixed(k.Fingerprint[:])
}

// code codes a transaction. depth is the number of transactions that enclose it.
func (t *Txn) code(c *codec.Coder, depth int) {
	c.Bool(&t.SeparateRevisions)
	c.Bool(&t.CountsOnly)
	codec.List(c, &t.If, func(m *Compare) { m.code(c) })
	codec.List(c, &t.Then, func(o *TxnOp) { o.code(c, depth) })
	codec.List(c, &t.Else, func(o *TxnOp) { o.code(c, depth) })
}

func (m *Compare) code(c *codec.Coder) {
	c.String(&m.Key)
	if m.Key == "" {
		codeSpan(c, &m.Span)
	}
	codec.Number(c, &m.Target)
	codec.Number(c, &m.Op)
	if m.Target == TargetValue {
		c.Bytes(&m.Value)
	} else {
		codec.Number(c, &m.Number)
	}
}

func (o *TxnOp) code(c *codec.Coder, depth int) {
	codec.Number(c, &o.Op)
	switch o.Op {
	case OpPut:
		c.String(&o.Key)
		c.Bytes(&o.Value)
		c.Duration(&o.TTL, MaxTTL)
		codec.Number(c, &o.Lease)
		c.Bool(&o.CreateOnly)
		c.Bool(&o.KeepValue)
		c.Bool(&o.KeepLease)
	case OpDeleteRange:
		codeSpan(c, &o.Span)
	case OpGet:
		codeSpan(c, &o.Span)
		codec.Number(c, &o.Limit)
		c.Bool(&o.KeysOnly)
	case OpTxn:
		if o.Txn == nil {
			o.Txn = &Txn{}
		}
		if c.Decoding() && depth >= MaxTxnDepth {
			c.Corrupt("too many levels of nested transactions")
			return
		}
		o.Txn.code(c, depth+1)
	default:
		c.Fail(fmt.Errorf("op %d in a transaction: %w", o.Op, codec.ErrUnknownVersion))
	}
}

// Results are encoded to store them for idempotency keys, and to compare replicas. The encoding
// omits the values of entries that were put or deleted, but contains those that gets have read.

func (r *Result) code(c *codec.Coder) {
	codec.Number(c, &r.Revision)
	codec.Number(c, &r.Refused)
	c.Bool(&r.Existed)
	c.Bool(&r.Duplicate)
	c.Bool(&r.Replayed)
	c.Duration(&r.Window, maxTokenTTL)
	codec.Number(c, &r.Deleted)
	codeEntry(c, &r.Entry)
	if codec.Present(c, &r.Lease) {
		r.Lease.code(c)
	}
	if codec.Present(c, &r.Txn) {
		r.Txn.code(c)
	}
}

func codeEntry(c *codec.Coder, e *record.Entry) {
	c.String(&e.Key)
	codec.Number(c, &e.CreateRevision)
	codec.Number(c, &e.ModRevision)
	codec.Number(c, &e.Version)
	codec.Number(c, &e.Lease)
	codec.Number(c, &e.Expires)
}

func (l *Lease) code(c *codec.Coder) {
	codec.Number(c, &l.ID)
	c.Duration(&l.TTL, MaxTTL)
	codec.Number(c, &l.Deadline)
	codec.Number(c, &l.Expires)
	codec.Number(c, &l.Keys)
}

func (t *TxnResult) code(c *codec.Coder) {
	c.Bool(&t.Succeeded)
	codec.Number(c, &t.Put)
	codec.Number(c, &t.Deleted)
	codec.Number(c, &t.Skipped)
	codec.List(c, &t.Ops, func(o *OpResult) { o.code(c) })
}

func (o *OpResult) code(c *codec.Coder) {
	codec.Number(c, &o.Op)
	codeEntry(c, &o.Entry)
	c.Bool(&o.Existed)
	c.Bool(&o.Skipped)
	codec.Number(c, &o.Deleted)
	codec.Number(c, &o.Count)
	codec.List(c, &o.Items, func(e *record.Entry) {
		codeEntry(c, e)
		c.Bytes(&e.Value)
	})
}
