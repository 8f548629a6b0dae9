package kv

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"time"
)

// Errors of reading data. They are wrapped with the place where they occurred.
var (
	// ErrCorrupt reports that the data is damaged or has another format.
	ErrCorrupt = errors.New("the data is corrupt")
	// ErrUnknownVersion reports that the data is intact, but written by a newer version of Pontoon.
	ErrUnknownVersion = errors.New("the data was written by a newer version of Pontoon, which is required to read it")
)

// coder encodes or decodes values. Each type has one method, code, which lists its fields in order
// and works in both directions, so that encoder and decoder cannot differ.
//
// A number is a uvarint in its shortest form. Strings, byte slices and lists start with their
// length. So each value has exactly one encoding, and replicas can compare encodings.
type coder struct {
	b       []byte // what has been written, or what remains to be read
	reading bool
	depth   int   // nesting of the transaction that is being read
	err     error // the first error; all values read after it are zero
}

func (c *coder) fail(err error) {
	if c.err == nil {
		c.err = err
	}
	c.b = nil
}

func (c *coder) corrupt(what string) { c.fail(fmt.Errorf("%s: %w", what, ErrCorrupt)) }

func number[T ~uint8 | ~int | ~int64 | ~uint32 | ~uint64](c *coder, v *T) {
	if !c.reading {
		c.b = binary.AppendUvarint(c.b, uint64(*v))
		return
	}

	n, size := binary.Uvarint(c.b)
	padded := size > 1 && c.b[size-1] == 0 // not the shortest form
	overflows := uint64(T(n)) != n
	if size <= 0 || padded || overflows {
		c.corrupt("invalid number")
		return
	}
	*v = T(n)
	c.b = c.b[size:]
}

func (c *coder) bool(v *bool) {
	n := uint8(0)
	if *v {
		n = 1
	}
	number(c, &n)
	if n > 1 {
		c.corrupt("invalid boolean")
	}
	if c.reading {
		*v = n == 1
	}
}

// duration codes a duration in whole milliseconds.
func (c *coder) duration(v *time.Duration) {
	ms := v.Milliseconds()
	number(c, &ms)
	if !c.reading {
		return
	}
	if ms < 0 || ms > MaxTTL.Milliseconds() {
		c.corrupt("invalid duration")
		ms = 0
	}
	*v = time.Duration(ms) * time.Millisecond
}

// bytes codes a byte slice. A decoded slice shares the memory of the encoding.
func (c *coder) bytes(v *[]byte) {
	n := len(*v)
	number(c, &n)
	switch {
	case !c.reading:
		c.b = append(c.b, *v...)
	case n < 0 || n > len(c.b):
		c.corrupt("truncated")
	default:
		*v = c.b[:n:n]
		c.b = c.b[n:]
	}
}

// hash encodes or decodes a fixed number of bytes.
func (c *coder) hash(v []byte) {
	for i := range v {
		number(c, &v[i])
	}
}

func (c *coder) string(v *string) {
	if !c.reading {
		c.b = binary.AppendUvarint(c.b, uint64(len(*v)))
		c.b = append(c.b, *v...)
		return
	}
	var b []byte
	c.bytes(&b)
	*v = string(b)
}

// list codes the length of a list, and calls code for each element. When decoding, it appends the elements to v one
// by one, because the length may be damaged.
func list[T any](c *coder, v *[]T, code func(*T)) {
	n := len(*v)
	number(c, &n)
	for i := 0; i < n && c.err == nil; i++ {
		if c.reading {
			*v = append(*v, *new(T))
		}
		code(&(*v)[i])
	}
}

// decode returns the value that the method code reads.
func decode[T any](c *coder, code func(*T, *coder)) (v T) {
	code(&v, c)
	return v
}

// present codes whether *v is nil. When decoding, it allocates a value for a pointer that is not.
func present[T any](c *coder, v **T) bool {
	there := *v != nil
	c.bool(&there)
	if there && c.reading {
		*v = new(T)
	}
	return there
}

// end returns the first error. Data that remains after decoding is an error, too.
func (c *coder) end() error {
	if c.err == nil && len(c.b) > 0 {
		c.corrupt(fmt.Sprintf("%d unexpected bytes at the end", len(c.b)))
	}
	return c.err
}

// appendNumbers appends each number to dst as a uvarint.
func appendNumbers[T int | int64 | uint64](dst []byte, numbers ...T) []byte {
	for _, n := range numbers {
		dst = binary.AppendUvarint(dst, uint64(n))
	}
	return dst
}

// readNumbers fills numbers with the uvarints at the start of b, and returns the rest. Unlike a coder, it requires
// valid input.
func readNumbers[T int | int64](b []byte, numbers []T) (rest []byte) {
	for i := range numbers {
		n, size := binary.Uvarint(b)
		numbers[i] = T(n)
		b = b[size:]
	}
	return b
}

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
	out := coder{b: slices.Grow(dst, 64+len(c.Key)+len(c.Value))}
	c.code(&out)
	return out.b
}

// CheckCommand returns an error if DecodeBatch would refuse a command that AppendCommand has encoded. Such a command
// must never be committed: every member would stop at its log entry, and again after each restart.
func CheckCommand(encoded []byte) error {
	var c Command
	in := coder{b: encoded, reading: true}
	c.code(&in)
	if err := in.end(); err != nil {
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
	dst = appendNumbers(dst, member, incarnation, seq, uint64(len(commands)))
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
		return fmt.Errorf("too short, with %d bytes: %w", len(data), ErrCorrupt)
	case data[0] != batchVersion:
		return fmt.Errorf("version %d: %w", data[0], ErrUnknownVersion)
	case crc32.Checksum(data[batchHeadSize:], castagnoli) != binary.LittleEndian.Uint32(data[1:]):
		return fmt.Errorf("checksum mismatch: %w", ErrCorrupt)
	}

	in := coder{b: data[batchHeadSize:], reading: true}
	b.code(&in)
	if err := in.end(); err != nil {
		return err
	}
	if err := b.validate(); err != nil {
		return fmt.Errorf("%w: %w", err, ErrCorrupt)
	}
	return nil
}

// BatchIncarnation returns the incarnation in which a member proposed an encoded batch, or 0 if it did
// not. It decodes only the first numbers, and does not verify the checksum.
func BatchIncarnation(data []byte, member uint64) (incarnation uint64) {
	if len(data) < batchHeadSize {
		return 0
	}
	in := coder{b: data[batchHeadSize:], reading: true}
	var owner uint64
	number(&in, &owner)
	number(&in, &incarnation)
	if owner != member || in.err != nil {
		return 0
	}
	return incarnation
}

func (b *Batch) code(c *coder) {
	number(c, &b.Member)
	number(c, &b.Incarnation)
	number(c, &b.Seq)
	list(c, &b.Commands, func(m *Command) { m.code(c) })
}

func (cmd *Command) code(c *coder) {
	number(c, &cmd.Op)
	if !cmd.Op.known() {
		c.fail(fmt.Errorf("op %d: %w", cmd.Op, ErrUnknownVersion))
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
)

func (cmd *Command) codeField(c *coder, f field) {
	switch f {
	case fieldKey:
		c.string(&cmd.Key)
	case fieldValue:
		c.bytes(&cmd.Value)
	case fieldIf:
		cmd.If.code(c)
	case fieldTTL:
		c.duration(&cmd.TTL)
	case fieldLease:
		number(c, &cmd.Lease)
	case fieldSpan:
		cmd.Span.code(c)
	case fieldTxn:
		if present(c, &cmd.Txn) {
			cmd.Txn.code(c)
		}
	case fieldAdvance:
		cmd.Advance.code(c)
	case fieldChecksum:
		if present(c, &cmd.Checksum) {
			cmd.Checksum.code(c)
		}
	case fieldRevision:
		number(c, &cmd.Revision)
	case fieldHistoryLimits:
		if present(c, &cmd.Limits) {
			cmd.Limits.code(c)
		}
	case fieldToken:
		if present(c, &cmd.Token) {
			cmd.Token.code(c)
			cmd.Token.Limits.code(c)
		}
	case fieldUpdate:
		if present(c, &cmd.Update) {
			cmd.Update.code(c)
		}
	case fieldSaved:
		list(c, &cmd.Saved, func(t *SavedToken) { t.code(c) })
	case fieldAuth:
		if present(c, &cmd.Auth) {
			cmd.Auth.code(c)
		}
	default:
		c.fail(fmt.Errorf("field %d has no encoding", f))
	}
}

// codeRequest encodes or decodes the fields that a client's request can have with any operation.
func (cmd *Command) codeRequest(c *coder) {
	c.string(&cmd.By)
	number(c, &cmd.Credentials.Secret)
	number(c, &cmd.Credentials.Version)
	number(c, &cmd.Wall)
	if present(c, &cmd.IdempotencyKey) {
		cmd.IdempotencyKey.code(c)
	}
}

func (s *Span) code(c *coder) {
	c.string(&s.Start)
	c.string(&s.End)
}

func (p *Precondition) code(c *coder) {
	number(c, &p.Kind)
	if p.Kind == CheckAnyOf || p.Kind == CheckNoneOf {
		list(c, &p.Revisions, func(revision *int64) { number(c, revision) })
	}
}

func (a *ClockAdvance) code(c *coder) {
	number(c, &a.Clock)
	number(c, &a.Wall)
	number(c, &a.Seen)
	number(c, &a.Term)
	a.codeRenewed(c)
}

// codeRenewed codes the distances between the IDs, modulo 2^64, because they take fewer bytes than the IDs do.
func (a *ClockAdvance) codeRenewed(c *coder) {
	last := int64(0)
	list(c, &a.Renewed, func(id *int64) {
		distance := *id - last
		number(c, &distance)
		last += distance
		*id = last
	})
}

func (s *Checksum) code(c *coder) {
	number(c, &s.Member)
	c.bool(&s.Checkpoint)
	number(c, &s.Index)
	number(c, &s.Sum)
}

func (k *IdempotencyKey) code(c *coder) {
	c.string(&k.Key)
	c.hash(k.Fingerprint[:])
}

func (t *Txn) code(c *coder) {
	c.bool(&t.SeparateRevisions)
	c.bool(&t.CountsOnly)
	list(c, &t.If, func(m *Compare) { m.code(c) })
	list(c, &t.Then, func(o *TxnOp) { o.code(c) })
	list(c, &t.Else, func(o *TxnOp) { o.code(c) })
}

func (m *Compare) code(c *coder) {
	c.string(&m.Key)
	if m.Key == "" {
		m.Span.code(c)
	}
	number(c, &m.Target)
	number(c, &m.Op)
	if m.Target == TargetValue {
		c.bytes(&m.Value)
	} else {
		number(c, &m.Number)
	}
}

func (o *TxnOp) code(c *coder) {
	number(c, &o.Op)
	switch o.Op {
	case OpPut:
		c.string(&o.Key)
		c.bytes(&o.Value)
		c.duration(&o.TTL)
		number(c, &o.Lease)
		c.bool(&o.CreateOnly)
		c.bool(&o.KeepValue)
		c.bool(&o.KeepLease)
	case OpDeleteRange:
		o.Span.code(c)
	case OpGet:
		o.Span.code(c)
		number(c, &o.Limit)
		c.bool(&o.KeysOnly)
	case OpTxn:
		if o.Txn == nil {
			o.Txn = &Txn{}
		}
		c.depth++
		if c.reading && c.depth > MaxTxnDepth {
			c.corrupt("too many levels of nested transactions")
			return
		}
		o.Txn.code(c)
		c.depth--
	default:
		c.fail(fmt.Errorf("op %d in a transaction: %w", o.Op, ErrUnknownVersion))
	}
}

// Results are encoded to store them for idempotency keys, and to compare replicas. The encoding
// omits the values of entries that were put or deleted, but contains those that gets have read.

func (r *Result) code(c *coder) {
	number(c, &r.Revision)
	number(c, &r.Refused)
	c.bool(&r.Existed)
	c.bool(&r.Duplicate)
	c.bool(&r.Replayed)
	c.duration(&r.Window)
	number(c, &r.Deleted)
	r.Entry.code(c)
	if present(c, &r.Lease) {
		r.Lease.code(c)
	}
	if present(c, &r.Txn) {
		r.Txn.code(c)
	}
}

func (e *Entry) code(c *coder) {
	c.string(&e.Key)
	number(c, &e.CreateRevision)
	number(c, &e.ModRevision)
	number(c, &e.Version)
	number(c, &e.Lease)
	number(c, &e.Expires)
}

func (l *Lease) code(c *coder) {
	number(c, &l.ID)
	c.duration(&l.TTL)
	number(c, &l.Deadline)
	number(c, &l.Expires)
	number(c, &l.Keys)
}

func (t *TxnResult) code(c *coder) {
	c.bool(&t.Succeeded)
	number(c, &t.Put)
	number(c, &t.Deleted)
	number(c, &t.Skipped)
	list(c, &t.Ops, func(o *OpResult) { o.code(c) })
}

func (o *OpResult) code(c *coder) {
	number(c, &o.Op)
	o.Entry.code(c)
	c.bool(&o.Existed)
	c.bool(&o.Skipped)
	number(c, &o.Deleted)
	number(c, &o.Count)
	list(c, &o.Items, func(e *Entry) {
		e.code(c)
		c.bytes(&e.Value)
	})
}
