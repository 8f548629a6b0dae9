package etcdsnap

import (
	"bytes"
	"encoding/binary"
	"hash/fnv"
	"io"
	"slices"
)

// This file writes a bbolt database (version 2 of the format) sequentially. The bbolt library needs a file, but a
// member must be able to send a snapshot while its disk is full or hung.
//
// Pages 0 and 1 describe the database, and page 2 is the empty freelist. Each bucket follows as a B+ tree, with the
// leaves first. The last page is a leaf that lists the buckets. Numbers have the byte order of the machine.
//
//	part               fields, with their sizes in bytes
//	page               ID (8), type (2), number of elements (2), overflow pages (4), elements, their data
//	element of leaf    1 for a bucket (4), distance to its data (4), size of the key (4), size of the value (4)
//	element of branch  distance to its data (4), size of the key (4), ID of the child (8)

const (
	pageSize   = 4096
	headerSize = 16  // of a page, and of an element
	fanOut     = 100 // children of a branch; their keys fit into one page

)

// Page types.
const (
	branchPage   = 1
	leafPage     = 2
	metaPage     = 4
	freelistPage = 16
)

var native = binary.NativeEndian

// element is a record in a leaf, or the first key of a child in a branch.
type element struct {
	key, value []byte
	bucket     uint32
	child      uint64
}

// database writes the pages of a database. Buckets, and the keys in each, must be added in ascending order. After an
// error, it writes nothing.
type database struct {
	out   io.Writer // nil if the pages are only counted
	stop  func() error
	err   error
	pages uint64 // written so far

	leaf     []element // not written yet
	data     []byte    // the keys and values in leaf
	leafSize int       // in bytes, excluding the page header
	leaves   []element // of the current bucket
	buckets  []element
	buffer   []byte
}

// magic follows the header of a database's first page.
const magic = 0xED0CDAED

// begin writes the first three pages. pages is the final page count of the database.
func (d *database) begin(pages uint64) {
	for transaction := range uint64(2) {
		// The fields are the magic number, version, page size and flags, then the root page and sequence number of the
		// bucket list, the freelist page, the page count and the transaction ID. A checksum follows.
		b := d.header(metaPage, 0)
		b, _ = binary.Append(b, native, []uint32{magic, 2, pageSize, 0}) // fails only for other types
		b, _ = binary.Append(b, native, []uint64{pages - 1, 0, 2, pages, transaction})
		sum := fnv.New64a()
		sum.Write(b[headerSize:])
		d.write(native.AppendUint64(b, sum.Sum64()))
	}
	d.writePage(freelistPage, nil)
}

// add adds a copy of a record to the current bucket.
func (d *database) add(key, value []byte) { copy(d.reserve(key, len(value)), value) }

// reserve adds a record to the current bucket, and returns the memory for its value, which the caller must fill unless
// the pages are only counted. As in bbolt, a leaf takes two records even if they exceed a page.
func (d *database) reserve(key []byte, valueSize int) (value []byte) {
	size := headerSize + len(key) + valueSize
	if len(d.leaf) >= 2 && size > padding(headerSize+d.leafSize) {
		d.endLeaf()
	}
	keyStart := len(d.data)
	valueStart := keyStart + len(key)
	d.data = slices.Grow(append(d.data, key...), valueSize)[:valueStart+valueSize]
	value = d.data[valueStart:]
	d.leaf = append(d.leaf, element{key: d.data[keyStart:valueStart], value: value})
	d.leafSize += size
	return value
}

func (d *database) endLeaf() {
	d.leaves = append(d.leaves, d.writePage(leafPage, d.leaf))
	d.leaf = d.leaf[:0]
	d.data = d.data[:0]
	d.leafSize = 0
}

// endBucket writes the branches above the leaves. It distributes children evenly, because bbolt panics if it deletes a
// key below a branch that has only one child.
func (d *database) endBucket(name []byte) {
	d.endLeaf()
	level := d.leaves
	for len(level) > 1 {
		above := make([]element, (len(level)+fanOut-1)/fanOut)
		for i := range above {
			from := i * len(level) / len(above)
			to := (i + 1) * len(level) / len(above)
			above[i] = d.writePage(branchPage, level[from:to])
		}
		level = above
	}

	value := native.AppendUint64(nil, level[0].child) // the root
	value = native.AppendUint64(value, 0)             // the sequence number
	d.buckets = append(d.buckets, element{key: name, value: value, bucket: 1})
	d.leaves = nil
}

// writePage writes a page, and returns the element for its parent.
func (d *database) writePage(kind uint16, elements []element) element {
	parent := element{child: d.pages}
	if d.out == nil {
		size := headerSize
		for _, e := range elements {
			size += headerSize + len(e.key) + len(e.value)
		}
		d.count(size)
	} else {
		d.write(d.encodePage(kind, elements))
	}
	if len(elements) > 0 {
		parent.key = bytes.Clone(elements[0].key)
	}
	return parent
}

func (d *database) encodePage(kind uint16, elements []element) []byte {
	b := d.header(kind, len(elements))
	distance := headerSize * len(elements)
	for _, e := range elements {
		if kind == leafPage {
			b = native.AppendUint32(b, e.bucket)
			b = native.AppendUint32(b, uint32(distance))
			b = native.AppendUint32(b, uint32(len(e.key)))
			b = native.AppendUint32(b, uint32(len(e.value)))
		} else {
			b = native.AppendUint32(b, uint32(distance))
			b = native.AppendUint32(b, uint32(len(e.key)))
			b = native.AppendUint64(b, e.child)
		}
		distance += len(e.key) + len(e.value) - headerSize // it is relative to the element
	}

	for _, e := range elements {
		b = append(b, e.key...)
		b = append(b, e.value...)
	}
	return b
}

// header begins the next page.
func (d *database) header(kind uint16, elements int) []byte {
	b := native.AppendUint64(d.buffer[:0], d.pages)
	b = native.AppendUint16(b, kind)
	b = native.AppendUint16(b, uint16(elements))
	return native.AppendUint32(b, 0) // write sets the number of overflow pages
}

// write completes the header of a page, pads the page, and writes it.
func (d *database) write(b []byte) {
	d.buffer = append(b, make([]byte, padding(len(b)))...)
	native.PutUint32(d.buffer[12:], uint32(len(d.buffer)/pageSize-1)) // the number of overflow pages
	d.count(len(b))
	if d.out != nil && d.err == nil {
		_, d.err = d.out.Write(d.buffer)
	}
}

// count counts a page of this size in bytes, with its overflow pages.
func (d *database) count(size int) {
	d.pages += uint64((size + padding(size)) / pageSize)
	if d.err == nil {
		d.err = d.stop()
	}
}

// padding returns the number of bytes from size to the end of its page.
func padding(size int) int { return -size & (pageSize - 1) }
