package undo

import (
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"pontoon/api"
	"pontoon/internal/data/history"
)

// summary counts the keys of revisions, from the last revision to the first.
type summary struct {
	api.Action
	keys  map[uint64]bool // hashes
	scope scope
}

func (s *summary) has(key string) bool { return s.keys[xxhash.Sum64String(key)] }

// prepend adds an earlier revision, which has at least one change.
func (s *summary) prepend(r *history.Revision, at time.Time) {
	if s.keys == nil {
		s.keys = make(map[uint64]bool, len(r.Changes))
		s.scope = scope{prefix: r.Changes[0].Key, isKey: true}
		s.LastRevision = r.Number
		s.LastTime = at
		s.By = r.Author
	}
	if s.By != r.Author {
		s.By = history.AuthorUnknown
	}
	s.FirstRevision = r.Number
	s.Time = at
	s.scope = s.scope.including(r)

	for _, c := range r.Changes {
		hash := xxhash.Sum64String(c.Key)
		if s.keys[hash] {
			continue
		}
		s.keys[hash] = true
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
func (s scope) including(r *history.Revision) scope {
	if s.isKey && len(r.Changes) == 1 && r.Changes[0].Key == s.prefix && len(s.prefix) <= maxShownBytes {
		return s
	}
	prefix := commonPrefix(s.prefix, prefixOf(r))
	prefix = prefix[:min(len(prefix), maxShownBytes)]
	if folder := folderOf(prefix); folder != "" {
		prefix = folder // a folder is easier to recognize than a part of a name
	}
	return scope{prefix: prefix}
}

// CommonFolder returns the longest prefix of both keys that ends with a slash, or the empty string.
func CommonFolder(a, b string) string { return folderOf(commonPrefix(a, b)) }

// folderOf returns a key up to and including its last slash.
func folderOf(key string) string { return key[:strings.LastIndexByte(key, '/')+1] }

// prefixOf returns the common prefix of the keys of a revision, which are sorted.
func prefixOf(r *history.Revision) string {
	return commonPrefix(r.Changes[0].Key, r.Changes[len(r.Changes)-1].Key)
}

func commonPrefix(a, b string) string {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return a[:n]
}
