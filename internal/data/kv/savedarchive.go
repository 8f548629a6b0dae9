package kv

import (
	"fmt"
	"slices"
)

// This file writes and reads the parts of a snapshot that contain the archive: a description of each block, then the
// base records of all blocks, and then all pages.

// savedBlock describes a block.
type savedBlock struct {
	blockTotals
	authors      []string
	bases, pages int // how many the block has
}

func (b *savedBlock) code(c *coder) {
	number(c, &b.last)
	number(c, &b.events)
	number(c, &b.baseBytes)
	number(c, &b.deletedBytes)
	number(c, &b.peakData)
	list(c, &b.authors, c.string)
	number(c, &b.bases)
	number(c, &b.pages)
}

// savedBase is a base record. A record that outlives its block also exists elsewhere in the state, and the size of the
// block does not include it. The snapshot then contains only its key, so that the two share memory again when it is
// read.
type savedBase struct {
	place basePlace
	bytes []byte // the record, or only its key
}

// basePlace says where to find a base record. The numbers are part of the snapshot format.
type basePlace uint8

const (
	baseHere    basePlace = 0 // in savedBase.bytes
	baseCurrent basePlace = 1 // it is the current entry
	baseLater   basePlace = 2 // it is the record before the key's first event after this block
)

func (b *savedBase) code(c *coder) {
	number(c, &b.place)
	c.bytes(&b.bytes)
}

func (p *page) code(c *coder) {
	number(c, &p.revision)
	c.bytes(&p.events)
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
		sum += w.writeBases(s, a.block(i))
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
func (w *snapshotWriter) writeBases(s *State, b *block) (sum uint64) {
	outlives := b.outlivingBases()
	for i, r := range b.bases {
		base := savedBase{place: baseHere, bytes: r.bytes()}
		if outlives[i] {
			base = savedBase{place: baseLater, bytes: []byte(r.key())}
			if current, _ := s.items.Get(r); current == r {
				base.place = baseCurrent
			}
		}
		w.encode(partBase, base.code)
		sum += r.hash()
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
		outlives[e.key] = !e.deleted && len(e.difference) == 0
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
	bases   []record
	pages   []page
	missing map[string]int // by key: the index of a baseLater in bases, until its record has been found
}

// addBase adds the next base record. All entries of s must have been read before.
func (p *archiveParts) addBase(s *State, saved savedBase) (err error) {
	var r record
	switch saved.place {
	case baseHere:
		r, err = readRecord(saved.bytes)
		if err != nil {
			return err
		}
		p.found(r)
	case baseCurrent:
		r, _ = s.items.Get(pivot(string(saved.bytes)))
	case baseLater:
		if p.missing == nil {
			p.missing = map[string]int{}
		}
		p.missing[string(saved.bytes)] = len(p.bases)
	}
	p.bases = append(p.bases, r) // restore checks that it was found
	return nil
}

// found supplies r to the base record that is waiting for the next record of its key, if there is one.
func (p *archiveParts) found(r record) {
	if i, ok := p.missing[r.key()]; ok {
		p.bases[i] = r
		delete(p.missing, r.key())
	}
}

// restore adds the blocks to an empty archive. recent are the events after it.
func (p *archiveParts) restore(a *archive, recent []savedEvent) error {
	for _, e := range recent {
		if e.prev != noRecord {
			p.found(e.prev)
		}
	}
	if slices.Contains(p.bases, noRecord) {
		return fmt.Errorf("a base record is missing: %w", ErrCorrupt)
	}

	bases := p.bases
	pages := p.pages
	for _, b := range p.blocks {
		if b.bases < 1 || b.bases > len(bases) || b.pages < 1 || b.pages > len(pages) {
			return fmt.Errorf("block with %d keys and %d pages: %w", b.bases, b.pages, ErrCorrupt)
		}
		// Copying lets a block's memory be freed when the block is dropped, even if other blocks remain.
		a.append(newBlock(b.blockTotals, b.authors, slices.Clone(bases[:b.bases]), slices.Clone(pages[:b.pages])))
		bases = bases[b.bases:]
		pages = pages[b.pages:]
	}
	if len(bases)+len(pages) > 0 {
		return fmt.Errorf("%d keys and %d pages without a block: %w", len(bases), len(pages), ErrCorrupt)
	}
	return nil
}
