package kv

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/record"
)

// This file writes and reads the parts of a snapshot that contain the archive: a description of each block, then the
// base records of all blocks, and then all pages.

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

// writeArchive writes the archive, and returns the hash of what it has written.
func (w *snapshotWriter) writeArchive(s *State) (sum uint64) {
	a := &s.history.archive
	for i := range a.len() {
		b := a.block(i)
		pages := len(b.pages) + 1 // including the tail
		saved := savedBlock{blockTotals: b.blockTotals, authors: b.authors, bases: len(b.bases), pages: pages}
		w.encode(partBlock, saved.code)
		sum += saved.hash() + hashAuthors(saved.authors)
	}
	for i := range a.len() {
		sum += w.writeBases(a.block(i))
	}
	for i := range a.len() {
		b := a.block(i)
		for j := range len(b.pages) + 1 {
			p := b.page(j)
			w.encode(partPage, p.code)
			sum += p.hash()
		}
	}
	return sum
}

// writeBases writes the base records of a block, and returns the sum of their hashes.
func (w *snapshotWriter) writeBases(b *block) (sum uint64) {
	outlives := b.outlivingBases()
	for i, r := range b.bases {
		base := savedBase{shared: outlives[i], bytes: r.Bytes()}
		if base.shared {
			base.bytes = base.bytes[:len(r)-len(r.Entry().Value)]
		}
		w.encode(partBase, base.code)
		sum += r.Hash()
	}
	return sum
}

// outlivingBases reports for each base record whether it is still the record of its key at the end of the block. It
// reads only events that are intact, because a memory error must fail the snapshot's hash instead of causing a panic.
func (b *block) outlivingBases() []bool {
	outlives := make([]bool, len(b.bases))
	if !b.isIntact() {
		return outlives
	}
	for e := range b.from(0) {
		writesBase := !e.deleted && len(e.difference) == 0
		outlives[e.key] = writesBase && b.bases[e.key].Entry().ModRevision == e.revision
	}
	return outlives
}

// isIntact reports whether the content of a block still has the hash with which it was written.
func (b *block) isIntact() bool {
	again := newBlock(b.blockTotals, b.authors, b.bases, append(slices.Clip(b.pages), b.tail))
	return again.hash() == b.hash()
}

// archiveParts collects the parts of the archive while a snapshot is read.
type archiveParts struct {
	blocks  []savedBlock
	bases   []record.Record
	pages   []page
	shared  []sharedBase // ascending by revision and key
	missing int          // the number of shared records that have not been found yet
}

// sharedBase refers to an element of archiveParts.bases that was saved without its value.
type sharedBase struct {
	revision int64
	index    int
}

// addBase adds the next base record.
func (p *archiveParts) addBase(saved savedBase) error {
	r, err := record.Read(saved.bytes)
	if err != nil {
		return err
	}
	if saved.shared {
		p.shared = append(p.shared, sharedBase{revision: r.Entry().ModRevision, index: len(p.bases)})
		p.missing++
	} else {
		p.found(r)
	}
	p.bases = append(p.bases, r)
	return nil
}

// found must be called with each complete record in the snapshot. If r is a shared base record, r replaces the stub.
func (p *archiveParts) found(r record.Record) {
	if p.missing == 0 || r == record.None {
		return
	}
	i, ok := slices.BinarySearchFunc(p.shared, r.Entry().ModRevision, func(b sharedBase, revision int64) int {
		if b.revision != revision {
			return cmp.Compare(b.revision, revision)
		}
		return strings.Compare(p.bases[b.index].Key(), r.Key())
	})
	if ok {
		p.bases[p.shared[i].index] = r
		p.missing--
	}
}

// restore adds the blocks to an empty archive.
func (p *archiveParts) restore(a *archive) error {
	if p.missing > 0 {
		return fmt.Errorf("a base record is missing: %w", codec.ErrCorrupt)
	}

	bases := p.bases
	pages := p.pages
	for _, b := range p.blocks {
		if b.bases < 1 || b.bases > len(bases) || b.pages < 1 || b.pages > len(pages) {
			return fmt.Errorf("block with %d keys and %d pages: %w", b.bases, b.pages, codec.ErrCorrupt)
		}
		// Copying lets a block's memory be freed when the block is dropped, even if other blocks remain.
		a.append(newBlock(b.blockTotals, b.authors, slices.Clone(bases[:b.bases]), slices.Clone(pages[:b.pages])))
		bases = bases[b.bases:]
		pages = pages[b.pages:]
	}
	if len(bases)+len(pages) > 0 {
		return fmt.Errorf("%d keys and %d pages without a block: %w", len(bases), len(pages), codec.ErrCorrupt)
	}
	return nil
}
