package history

import "slices"

// Format 12 of the data directory has no Event.Order. It is missing from the saved form of an event, from its checksum
// and from its size. Sizes decide where blocks end and which revisions are dropped, so a history must keep format 12,
// byte for byte, until all members leave it at the same log entry. The fields named format12 mark the parts of such a
// history.

// NewFormat12Decoder returns a decoder for a history in format 12.
func NewFormat12Decoder() Decoder { return Decoder{format12: true} }

// NewDecoder returns a decoder for the format that r has.
func (r *Recorder) NewDecoder() Decoder { return Decoder{format12: r.format12} }

// LeaveFormat12 converts the history to the current format, and reports whether it had format 12. Existing events keep
// their key order. Earlier results of History and Clone are not affected.
//
// It copies the packed events once, but rebuilds no values and copies no records.
func (r *Recorder) LeaveFormat12() bool {
	if !r.format12 {
		return false
	}
	old := r.contents
	r.format12 = false

	r.archive = archive{}
	for i := range old.archive.len() {
		r.archive.append(old.archive.block(i).withOrder())
	}

	r.events = nil
	r.size = 0
	r.sum = 0
	for _, e := range old.events {
		r.append(e)
	}
	return true
}

// withOrder returns a copy of a block in format 12 in which each event has the Order zero.
func (b *block) withOrder() block {
	next := b.clone()
	next.format12 = false
	next.index = new(keyIndex[packedEvent])
	next.bookmarks = nil
	next.pages = nil
	next.tail = page{revision: b.first}
	next.tailSum.Reset()
	next.eventBytes = 0
	for i := range b.pages {
		next.sum -= b.pages[i].hash() // the rest of the sum stays, because hashing the records again would be slow
	}

	latest := slices.Repeat([]int{-1}, len(b.bases))
	for e := range b.from(0) {
		e.prev = latest[e.key]
		latest[e.key] = next.appendEvent(e)
	}
	return next
}

// headerNumbers returns how many numbers precede the difference of each event; see page.
func (b *block) headerNumbers() int {
	if b.format12 {
		return len(eventHeader{}) - 1
	}
	return len(eventHeader{})
}
