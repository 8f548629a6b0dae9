package undo

import (
	"sort"

	"pontoon/internal/data/record"
)

// versionList collects the versions of a source from the history, so that the source does not keep the whole history in
// memory. When a huge delete is undone, data and history may reach their limit, and the state then drops the delete. The
// undo can still finish, and needs no second copy of the values that it has already written.
//
// The list grows and shrinks in chunks, because it can have all keys of a full store.
type versionList struct {
	chunks [][]listed
	length int
}

const chunkLength = 4096

// listed is the compact form of a Version.
type listed struct {
	record     record.Record // If the key did not exist, the record has neither a revision nor a lease.
	replacedBy int64
}

// orMissing returns r or, if that is record.None, a record that says that the key did not exist.
func orMissing(r record.Record, key string) record.Record {
	if r == record.None {
		return record.New(&record.Entry{Key: key})
	}
	return r
}

func (l *versionList) add(v listed) {
	if l.length%chunkLength == 0 {
		l.chunks = append(l.chunks, make([]listed, 0, min(l.length, chunkLength))) // most lists are short
	}
	last := &l.chunks[len(l.chunks)-1]
	*last = append(*last, v)
	l.length++
}

func (l *versionList) at(i int) *listed { return &l.chunks[i/chunkLength][i%chunkLength] }

// Len implements sort.Interface.
func (l *versionList) Len() int { return l.length }

// Less implements sort.Interface.
func (l *versionList) Less(i, j int) bool { return l.at(i).record.Key() < l.at(j).record.Key() }

// Swap implements sort.Interface.
func (l *versionList) Swap(i, j int) { *l.at(i), *l.at(j) = *l.at(j), *l.at(i) }

// source returns the versions in the order of their keys. It releases each one when it has been visited.
func (l *versionList) source() Source {
	sort.Sort(l)
	chunks := l.chunks
	return func(visit func(*Version) error) error {
		var v Version
		for i, chunk := range chunks {
			chunks[i] = nil
			for j := range chunk {
				e := chunk[j].record.Entry()
				v = Version{Key: e.Key}
				if e.Exists() || e.Lease != 0 {
					v = versionOf(&e)
				}
				v.ReplacedBy = chunk[j].replacedBy
				chunk[j] = listed{}
				if err := visit(&v); err != nil {
					return err
				}
			}
		}
		return nil
	}
}
