package undo

import (
	"encoding/binary"
	"strings"

	"github.com/cespare/xxhash/v2"

	"pontoon/api"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// keySet contains hashes of keys. With uint64 instead of an array, padding would make it 70% larger.
type keySet map[[8]byte]bool

func hashOf(key string) (hash [8]byte) {
	binary.LittleEndian.PutUint64(hash[:], xxhash.Sum64String(key))
	return hash
}

// summary counts the keys of revisions, from the last revision to the first.
type summary struct {
	api.Action
	keys  keySet
	scope scope
}

// prepend adds an earlier revision, which has at least one change. If it is known to be the first, its keys need not be
// remembered.
func (s *summary) prepend(r *revision, isFirst bool) {
	if s.keys == nil {
		s.keys = keySet{}
		s.scope = scope{prefix: r.first, isKey: true}
		s.LastRevision = r.Number
		s.LastTime = r.Time
		s.By = r.Author
	}
	if s.By != r.Author {
		s.By = history.AuthorUnknown
	}
	s.FirstRevision = r.Number
	s.Time = r.Time
	s.scope = s.scope.including(r)

	for c := range r.changes {
		hash := hashOf(c.Key)
		if s.keys[hash] {
			continue
		}
		if !isFirst {
			s.keys[hash] = true
		}
		if c.Deleted {
			s.Deleted++
		} else {
			s.Written++
		}
	}
}

// action returns the summary as clients see it.
func (s *summary) action() api.Action {
	a := s.Action
	if a.By == history.AuthorExpiry {
		a.By = ""
		a.Expired = true
	}
	if s.scope.isKey {
		a.Key = strings.Clone(s.scope.prefix)
	} else {
		a.Prefix = strings.Clone(s.scope.prefix)
	}
	return a
}

// scope is a single key, or all keys with a prefix.
type scope struct {
	prefix string
	isKey  bool
}

// maxShownBytes limits the key or prefix of an action.
const maxShownBytes = 256

// including returns a scope that also contains the keys of a revision.
func (s scope) including(r *revision) scope {
	if s.isKey && r.count == 1 && r.first == s.prefix && len(s.prefix) <= maxShownBytes {
		return s
	}
	prefix := record.CommonPrefix(s.prefix, prefixOf(r))
	prefix = prefix[:min(len(prefix), maxShownBytes)]
	if folder := folderOf(prefix); folder != "" {
		prefix = folder // a folder is easier to recognize than a part of a name
	}
	return scope{prefix: prefix}
}

// CommonFolder returns the longest prefix of both keys that ends with a slash, or the empty string.
func CommonFolder(a, b string) string { return folderOf(record.CommonPrefix(a, b)) }

// folderOf returns a key up to and including its last slash.
func folderOf(key string) string { return key[:strings.LastIndexByte(key, '/')+1] }

// prefixOf returns the common prefix of the keys of a revision, which are sorted.
func prefixOf(r *revision) string { return record.CommonPrefix(r.first, r.last) }
