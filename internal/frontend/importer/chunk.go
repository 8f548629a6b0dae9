package importer

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
)

const (
	// MaxChunkLines is the maximum number of changes in one command of a streamed import.
	MaxChunkLines = 1_000
	maxChunkBytes = 256 << 10 // of keys and values; a single line is always accepted

	// LineBytes is the memory for a line that is kept until the import ends, in addition to its text.
	LineBytes = 300
)

// Import is an import in progress. Set its exported fields, call ReadChunk and WriteChunk in turn until ReadChunk
// reports false, and then call Finish.
type Import struct {
	Target  Target
	Options Options
	Lines   *backupfile.Reader
	Series  uint64 // see kv.Command.Series

	// KeepHeldKeys keeps an entry with a TTL from replacing a key that exists.
	KeepHeldKeys bool

	// OnProtected is called for the first protected line, and OnToken for each token. An error stops the import at
	// that line.
	OnProtected func() error
	OnToken     func(*backupfile.Line) error

	// HowToContinue returns the hint for an import that err has stopped at a line, or "" to keep the hint of err.
	HowToContinue func(line int64, err error, a errs.Audience) string

	chunk     chunk
	ahead     backupfile.Line // did not fit into the previous chunk; valid if hasAhead is set
	hasAhead  bool
	readErr   error // why no more lines are read; io.EOF after the last one
	protected bool  // a protected line has been read
	done      api.Imported
	prepared  bool // NoteChange has been called
}

// chunk is the content of one command.
type chunk struct {
	ops    []kv.TxnOp
	first  int64 // number of its first line
	last   int64
	puts   int64  // lines with puts, including expired ones, which have no op
	bytes  int    // of keys and values
	values []byte // memory for the values of ops
}

func (c *chunk) hasRoomFor(l *backupfile.Line) bool {
	return len(c.ops) == 0 || (len(c.ops) < MaxChunkLines && c.bytes+entrySize(l) <= maxChunkBytes)
}

// ReadChunk reads the lines for the next command, and reports whether they must be written. The last chunk may be
// empty. If an error ends the reading, Finish returns it.
func (im *Import) ReadChunk() bool {
	if im.readErr != nil {
		return false
	}
	if im.Options.Mode != Streamed {
		im.readErr = im.readAll()
		return im.readErr == io.EOF
	}

	// The lines before an invalid one are valid, so they are applied. That is impossible if the body has stopped,
	// because HTTP/1 cancels the request's context together with the body.
	im.readErr = im.fillChunk()
	return !errors.Is(im.readErr, ErrBodyStopped)
}

// fillChunk reads lines until the chunk is full.
func (im *Import) fillChunk() error {
	if im.hasAhead {
		im.add(&im.ahead)
		im.hasAhead = false
	}
	for {
		if err := im.next(); err != nil {
			return err
		}
		if !im.chunk.hasRoomFor(&im.ahead) {
			im.hasAhead = true
			return nil
		}
		im.add(&im.ahead)
	}
}

// readAll reads all lines into the chunk. It returns io.EOF if they are valid.
func (im *Import) readAll() error {
	put := map[string]int64{} // the line with the put of each key, in an atomic import
	l := &im.ahead
	for {
		err := im.next()
		if err == io.EOF {
			return err
		}
		number := im.Lines.LineNumber()
		if before := put[l.Key]; err == nil && before != 0 {
			detail := fmt.Sprintf("line %d: the key is already in line %d; an atomic import can change a key only once",
				number, before)
			err = &errs.Error{Err: errs.BadRequest, Detail: detail}
		}
		if err != nil {
			return &Error{Err: err, Line: number}
		}

		if err := im.Target.Reserve(LineBytes); err != nil {
			return &errs.Error{Err: err, Hint: "retry later, or split the import into several requests"}
		}
		if im.Options.Mode == Atomic && !l.Delete {
			put[l.Key] = number
		}
		im.add(l)
	}
}

// next reads the next entry or delete into im.ahead.
func (im *Import) next() (err error) {
	for {
		im.ahead, err = im.Lines.Next()
		if err != nil {
			return err
		}
		if im.ahead.Protected && !im.protected {
			im.protected = true
			if err := im.OnProtected(); err != nil {
				return err
			}
		}
		if im.ahead.Token == "" {
			return nil
		}
		if err := im.OnToken(&im.ahead); err != nil {
			return err
		}
	}
}

// add adds the latest line to the chunk. The caller has checked the chunk's size.
func (im *Import) add(l *backupfile.Line) {
	c := &im.chunk
	if c.first == 0 {
		c.first = im.Lines.LineNumber()
	}
	c.last = im.Lines.LineNumber()

	if l.Delete {
		c.bytes += entrySize(l)
		c.ops = append(c.ops, kv.TxnOp{Op: kv.OpDeleteRange, Span: record.SingleKey(l.Key)})
		return
	}
	c.puts++
	if l.Expired {
		return
	}

	// The value may be part of the line, whose memory is reused for the next one.
	start := len(c.values)
	c.values = append(c.values, l.Value...)
	c.bytes += entrySize(l)
	c.ops = append(c.ops, kv.TxnOp{
		Op:         kv.OpPut,
		Key:        l.Key,
		Value:      slices.Clip(c.values[start:]),
		TTL:        l.TTL,
		Lease:      l.Lease,
		KeepLease:  !l.Expires.IsZero(), // the export may be from this cluster, where the lease is still in use
		CreateOnly: im.Options.CreateOnly || (im.KeepHeldKeys && l.Leased()),
	})
}

func entrySize(l *backupfile.Line) int { return len(l.Key) + len(l.Value) }

// ChunkHasChanges reports whether the chunk has a put or a delete.
func (im *Import) ChunkHasChanges() bool { return len(im.chunk.ops) > 0 }

// WriteChunk proposes the chunk and starts the next one.
func (im *Import) WriteChunk() error {
	c := &im.chunk
	var counts kv.TxnResult
	if id := im.Options.IdempotencyKey; len(c.ops) > 0 || id != nil {
		txn := &kv.Txn{Then: c.ops, SeparateRevisions: im.Options.Mode != Atomic, CountsOnly: true}
		res, err := im.Target.Propose(kv.Command{Op: kv.OpTxn, IdempotencyKey: id, Txn: txn, Series: im.Series})
		if err != nil {
			return im.ChunkFailed(err)
		}
		counts = *res.Txn
		im.done.Revision = res.Revision
	}

	im.done.Put += counts.Put
	im.done.Deleted += counts.Deleted
	// Calculated this way, a retry with the same idempotency key returns the same numbers, even if more lines have
	// expired since.
	im.done.Skipped += c.puts - counts.Put

	clear(c.ops) // so that the keys can be freed
	*c = chunk{ops: c.ops[:0], values: c.values[:0]}
	return nil
}

// Finish returns the result after the last chunk, or the error that has ended the reading.
func (im *Import) Finish() (api.Imported, error) {
	if im.readErr != io.EOF {
		return api.Imported{}, im.readFailed()
	}
	if im.done.Revision != 0 {
		return im.done, nil
	}

	// No command was proposed, or it changed nothing in an empty store.
	err := im.Target.Read(replica.ShortRead, func(v *kv.View) error {
		im.done.Revision = v.Revision()
		return nil
	})
	return im.done, err
}

// NoteChange records that the caller has changed the store as a part of the import, and has reached the revision.
func (im *Import) NoteChange(revision int64) {
	im.done.Revision = revision
	im.prepared = true
}

// HasChangedStore reports whether a part of the import has been applied.
func (im *Import) HasChangedStore() bool { return im.done.Put+im.done.Deleted > 0 || im.prepared }

// IsProtected reports whether a line has shown that the source required authentication.
func (im *Import) IsProtected() bool { return im.protected }
