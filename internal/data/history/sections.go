package history

import (
	"pontoon/internal/data/codec"
	"pontoon/internal/data/record"
)

// Section identifies one kind of part in a saved history. Sections must be encoded and decoded in numerical order. The
// caller frames the parts, and saves the Retention and the current entries.
type Section int

// The first three sections contain the archive.
const (
	Blocks Section = iota // a savedBlock for each block
	Bases                 // a savedBase for each base record of each block
	Pages                 // each page of each block
	Recent                // a savedEvent for each event that is not archived
	Times                 // each mark
)

// savedEvent is an event without its next record, which is either the previous record of the key's
// following event or the current entry. When a snapshot is read, Decoder.linkEvents finds it again,
// so that the records share memory as before.
type savedEvent struct {
	revision int64
	key      string
	author   string
	order    uint32
	prev     record.Record // before the change
	format12 bool          // not saved; see format12.go
}

func (e *savedEvent) code(c *codec.Coder) {
	codec.Number(c, &e.revision)
	c.String(&e.key)
	c.String(&e.author)
	if !e.format12 {
		codec.Number(c, &e.order)
	}
	prev := e.prev.Bytes()
	c.Bytes(&prev)
	if c.Decoding() && len(prev) > 0 {
		var err error
		e.prev, err = record.Read(prev)
		if err != nil {
			c.Fail(err)
		}
	}
}

// savedBlock describes a block.
type savedBlock struct {
	blockTotals
	authors      []string
	bases, pages int // how many the block has
}

func (b *savedBlock) code(c *codec.Coder) {
	codec.Number(c, &b.last)
	codec.Number(c, &b.events)
	codec.Number(c, &b.baseBytes)
	codec.Number(c, &b.deletedBytes)
	codec.Number(c, &b.peakData)
	codec.List(c, &b.authors, c.String)
	codec.Number(c, &b.bases)
	codec.Number(c, &b.pages)
}

// savedBase is a base record. A record that outlives its block also exists elsewhere in the state: in a later block, as
// a current entry, or in a recent event. The size of the block does not include such a shared record. The snapshot
// omits its value here, and the reader replaces it with the complete record that follows, so that the two share memory
// again.
//
// Each shared record was written by an event in its block. Shared records are thus in event order, by revision and
// key, and the reader can find them by binary search. Looking each one up in the tree would take far longer.
type savedBase struct {
	shared bool
	bytes  []byte // the record; without its value if it is shared
}

func (b *savedBase) code(c *codec.Coder) {
	c.Bool(&b.shared)
	c.Bytes(&b.bytes)
}

func (p *page) code(c *codec.Coder) {
	codec.Number(c, &p.revision)
	c.Bytes(&p.events)
}
