package linearizable

import (
	"cmp"

	"github.com/anishathalye/porcupine"

	"pontoon/internal/data/kv"
)

// Mode says how much of a store a history covers.
type Mode int

const (
	// WholeStore is for a history that has every write to a new store, in a single group. Each change has its own
	// revision, so the model predicts every field of every response.
	WholeStore Mode = iota

	// SharedStore is for a store that also has other writers, and for the responses of the HTTP API. Each group has one
	// key. The model cannot predict revisions, so it learns them from responses, and checks that they increase.
	SharedStore
)

// Keys is the number of keys in a group.
const Keys = 3

// Kind is the kind of a request.
type Kind int

// A Txn compares the value of its key with its own. If they are equal, it sets all keys of the group to this value
// followed by "+". Otherwise, it deletes its key.
const (
	Put Kind = iota
	Get
	Delete
	Txn
)

// Request is a request for one key. Groups of keys are independent of each other, and are checked separately.
type Request struct {
	Kind  Kind
	Group string
	Key   int // index in the group
	Value string

	// A Put or Delete can have a condition. In a SharedStore, the revision of a write with an unknown outcome is not
	// known, so the model compares IfValue, the value at IfRevision, instead. All written values must then be distinct.
	If         kv.Check
	IfRevision int64
	IfValue    string
}

// Response is the outcome of a request. If Known is false, the other fields have no meaning.
type Response struct {
	Known     bool
	Revision  int64
	Refused   bool // the condition was not met
	Existed   bool
	Succeeded bool // the comparison of a Txn
	Entry     Entry
}

// Entry is the state of a key. The zero value means that the key does not exist.
type Entry struct {
	Value                string
	Create, Mod, Version int64
}

// unknownRevision is the Mod of a key in a SharedStore after a write with an unknown outcome.
const unknownRevision = -1

// state is the expected state of a group.
type state struct {
	revision int64
	entries  [Keys]Entry
}

func (m Mode) model() porcupine.Model {
	check := map[Mode]func(state, Request, Response) (bool, state){WholeStore: state.checkAll, SharedStore: state.checkShared}[m]
	return porcupine.Model{
		Init: func() any { return state{revision: 1} },
		Step: func(s, in, out any) (bool, any) { return check(s.(state), in.(Request), out.(Response)) },
	}
}

// checkAll reports whether a response is the expected one, and returns the next state.
func (s state) checkAll(in Request, out Response) (bool, state) {
	next, want := s.step(in)
	if out.Entry.Value == "" || in.Kind == Delete { // a replayed result does not contain the value
		want.Entry.Value = out.Entry.Value
	}
	return !out.Known || out == want, next
}

// checkShared is like checkAll for a SharedStore.
func (s state) checkShared(in Request, out Response) (bool, state) {
	before := &s.entries[in.Key]
	if in.Kind == Get && before.Mod == unknownRevision && out.Existed {
		before.Mod = out.Entry.Mod
	}
	s.revision = cmp.Or(out.Entry.Mod, unknownRevision) - 1 // so that a write gets the revision in its response
	next, want := s.step(in)
	next.revision, next.entries[in.Key].Create = 0, 0 // responses do not show these
	switch {
	case !out.Known:
		return true, next
	case in.Kind == Get:
		return out.Entry == want.Entry, next
	case in.Kind == Delete || want.Refused:
		return out.Refused == want.Refused, next
	}
	return !out.Refused && out.Existed == want.Existed && out.Entry.Mod > before.Mod, next
}

// step returns the state after a request, and the expected response.
func (s state) step(in Request) (state, Response) {
	e := &s.entries[in.Key]
	out := Response{Known: true, Entry: *e, Existed: e.Mod != 0}
	put := func(e *Entry, value string) {
		*e = Entry{Value: value, Create: cmp.Or(e.Create, s.revision), Mod: s.revision, Version: e.Version + 1}
	}
	switch {
	case in.Kind == Get:
	case in.Kind == Txn && out.Existed && e.Value == in.Value:
		s.revision++
		for i := range s.entries {
			put(&s.entries[i], in.Value+"+")
		}
		out.Succeeded = true
	case in.refused(e):
		out.Refused = true
	case in.Kind == Put:
		s.revision++
		put(e, in.Value)
		out.Entry = *e
	case out.Existed: // a Delete, or a Txn whose comparison failed
		s.revision++
		*e = Entry{}
	}
	if in.Kind == Txn {
		out.Entry = Entry{}
		out.Existed = false
	}
	out.Revision = s.revision
	return s, out
}

// refused reports whether the condition of a write is not met.
func (in Request) refused(e *Entry) bool {
	matchesByValue := e.Mod == unknownRevision && e.Value == in.IfValue
	matches := e.Mod == in.IfRevision || matchesByValue
	switch in.If {
	case kv.CheckExists:
		return e.Mod == 0
	case kv.CheckAbsent:
		return e.Mod != 0
	case kv.CheckAnyOf:
		return e.Mod == 0 || !matches
	case kv.CheckNoneOf:
		return matches
	}
	return false
}
