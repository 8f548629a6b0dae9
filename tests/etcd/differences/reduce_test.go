package differences

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
)

// reduce removes the requests and fields that are not necessary for a difference of this kind, and describes the rest.
func (p *pair) reduce(all []request, d *difference) string {
	attempt := func(shorter []request) bool {
		found, err := p.first(shorter)
		if err != nil || found == nil || found.kind != d.kind {
			return false
		}
		all, d = shorter[:found.request+1], found
		return true
	}
	attempt(all)
	for _, n := range []int{32, 8, 1} { // requests to remove at once
		for i := len(all) - n; i >= 0; i -= n {
			if i+n <= len(all) {
				attempt(slices.Delete(slices.Clone(all), i, i+n))
			}
		}
	}
	for i := range all {
		for n := 0; ; {
			smaller, ok := removeField(all[i].msg, n)
			if !ok {
				break
			}
			changed := slices.Clone(all)
			changed[i].msg = smaller
			if !attempt(changed) {
				n++
			}
		}
	}
	return d.text(all)
}

// removeField returns a copy of a message without its nth field or list element. ok is false if there is none.
func removeField(msg proto.Message, n int) (smaller proto.Message, ok bool) {
	if msg == nil {
		return nil, false
	}
	smaller = proto.Clone(msg)
	_ = protorange.Range(smaller.ProtoReflect(), func(p protopath.Values) error {
		step := p.Index(-1).Step
		if step.Kind() != protopath.FieldAccessStep && step.Kind() != protopath.ListIndexStep {
			return nil
		}
		if n--; n >= 0 {
			return nil
		}
		ok = true
		if step.Kind() == protopath.FieldAccessStep {
			p.Index(-2).Value.Message().Clear(step.FieldDescriptor())
			return protorange.Terminate
		}
		list := p.Index(-2).Value.List()
		for i := step.ListIndex(); i+1 < list.Len(); i++ {
			list.Set(i, list.Get(i+1))
		}
		list.Truncate(list.Len() - 1)
		return protorange.Terminate
	})
	return smaller, ok
}
