package kv

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/tidwall/btree"
)

// Limits restrict how much can be stored under the prefixes that a token may write; 0 means no
// limit. Usage includes the keys that others have written there. ExceedsLimits checks a command
// before it is proposed, so concurrent requests can exceed a limit slightly. The leases of the token have the same
// limits: each counts as a key of leaseMemory bytes.
type Limits struct {
	Bytes int64 // total size of keys and values
	Keys  int64 // number of keys
}

// UpdateMargin is the total number of bytes by which commands that create no key may exceed Limits.Bytes or the data's
// memory limit. Without it, Kubernetes could not free space: it enlarges an object to mark it for deletion.
const UpdateMargin = 4 << 20

// Within returns l, lowered to most where it is higher. A limited token can give only such limits to
// the tokens that it manages: otherwise it could bypass its own.
func (l Limits) Within(most Limits) Limits {
	lower := func(a, b int64) int64 {
		if a == 0 || b == 0 {
			return a + b
		}
		return min(a, b)
	}
	return Limits{lower(l.Bytes, most.Bytes), lower(l.Keys, most.Keys)}
}

func (l *Limits) code(c *coder) {
	number(c, &l.Bytes)
	number(c, &l.Keys)
}

func (l *Limits) validate() error {
	if l != nil && (l.Bytes < 0 || l.Keys < 0) {
		return fmt.Errorf("invalid limits: %d bytes, %d keys", l.Bytes, l.Keys)
	}
	return nil
}

// Usage is the size of the keys and values, and the number of keys, under some prefixes.
type Usage struct{ Bytes, Keys int64 }

func (u Usage) plus(v Usage) Usage { return Usage{u.Bytes + v.Bytes, u.Keys + v.Keys} }

// usages has the usage of each prefix that a limited token may write.
type usages struct {
	of      map[string]Usage // by prefix
	lengths []int            // the different lengths of these prefixes
}

func (u *usages) clone() usages { return usages{maps.Clone(u.of), u.lengths} }

func (u *usages) set(prefix string, usage Usage) {
	u.of[prefix] = usage
	if !slices.Contains(u.lengths, len(prefix)) {
		u.lengths = append(u.lengths, len(prefix))
	}
}

// update updates the usage of all prefixes of a key whose record changes from prev to next. "" means
// that there is no record.
func (u *usages) update(prev, next record) {
	change, key := Usage{}, ""
	if prev != "" {
		e := prev.entry()
		change, key = Usage{-e.size(), -1}, e.Key
	}
	if next != "" {
		e := next.entry()
		change, key = change.plus(Usage{e.size(), 1}), e.Key
	}
	for _, n := range u.lengths {
		if n > len(key) {
			continue
		}
		if before, counted := u.of[key[:n]]; counted {
			u.of[key[:n]] = before.plus(change)
		}
	}
}

// countUsage updates which prefixes are counted, after the limits of a token have changed. It scans
// only the prefixes that were not counted before.
func (s *State) countUsage() {
	now := usages{of: map[string]Usage{}}
	s.tokens.byName.Scan(func(_ string, t token) bool {
		if t.Limits == (Limits{}) {
			return true
		}
		for _, prefix := range t.Rights.writable() {
			if _, counted := now.of[prefix]; counted {
				continue
			}
			u, counted := s.usage.of[prefix]
			if !counted {
				s.items.walk(Prefix(prefix), false, func(r record) bool {
					e := r.entry()
					u = u.plus(Usage{e.size(), 1})
					return true
				})
			}
			now.set(prefix, u)
		}
		return true
	})
	s.usage = now
}

// writable returns the prefixes with write access, except those that another one includes.
func (r *Rights) writable() (prefixes []string) {
	for i, g := range r.Grants {
		included := false
		for j, other := range r.Grants {
			includes := other.Write && strings.HasPrefix(g.Prefix, other.Prefix)
			included = included || includes && (g.Prefix != other.Prefix || j < i) // of two equal ones, the first remains
		}
		if g.Write && !included {
			prefixes = append(prefixes, g.Prefix)
		}
	}
	return prefixes
}

// usageOf returns the usage of the prefixes that a token may write, or 0 if the token has no limits.
func (s *State) usageOf(t *Token) (sum Usage) {
	if t.Limits != (Limits{}) {
		for _, prefix := range t.Rights.writable() {
			sum = sum.plus(s.usage.of[prefix])
		}
	}
	return sum
}

// usageByHolder is what each token has of something other than keys, by Command.By. It is not encoded, because it
// follows from the rest of the state.
type usageByHolder struct{ of *btree.Map[string, Usage] }

func (h usageByHolder) add(holder string, change Usage) {
	u, _ := h.of.Get(holder)
	if u = u.plus(change); u.Keys == 0 {
		h.of.Delete(holder)
	} else {
		h.of.Set(holder, u)
	}
}

// ExceedsResults reports whether no result can be stored for the idempotency key of the command, because its sender has
// at least as many as there is space for. So a token uses at most half of the space.
func (s *State) ExceedsResults(c *Command) bool {
	if c.IdempotencyKey == nil {
		return false
	}
	o := &s.idempotency
	if _, exists := o.results.Get(o.key(c)); exists {
		return false
	}
	u, _ := o.held.of.Get(c.By)
	return u.Keys >= int64(o.maxResults-o.results.Len()) || u.Bytes >= o.maxBytes-o.bytes
}

// ExceedsLimits reports whether the command would exceed the limits of the token that sends it.
// Commands that add nothing are always allowed.
func (s *State) ExceedsLimits(c *Command) bool {
	name, _, _ := strings.Cut(c.By, "@")
	t, _ := s.Token(name)
	if t.Limits == (Limits{}) {
		return false
	}
	used, more := t.Usage, s.Growth(c)
	if c.Op == OpGrant {
		used, _ = s.leases.held.of.Get(c.By)
	}
	if used = used.plus(more); more.Keys == 0 {
		used.Bytes -= UpdateMargin
	}
	return t.Limits.Bytes > 0 && more.Bytes > 0 && used.Bytes > t.Limits.Bytes ||
		t.Limits.Keys > 0 && more.Keys > 0 && used.Keys > t.Limits.Keys
}

// Growth returns the most that a command would add to the usage. A new lease counts as a key.
func (s *State) Growth(c *Command) Usage {
	switch c.Op {
	case OpGrant:
		return Usage{leaseMemory, 1}
	case OpPut:
		return s.added(c.Key, c.Value)
	case OpTxn:
		return s.addedByTxn(c.Txn, c.Txn.SeparateRevisions)
	}
	return Usage{}
}

// added returns how much a put would add to the usage. Bytes is negative if it shrinks the value.
func (s *State) added(key string, value []byte) Usage {
	e, exists := s.Get(key)
	if exists {
		return Usage{Bytes: int64(len(value)) - int64(len(e.Value))}
	}
	return Usage{int64(len(key) + len(value)), 1}
}

// addedByTxn returns the maximum that a transaction can add, ignoring its deletes. If it can put a key several
// times, values that shrink are ignored too, because the same freed bytes would be counted each time. A create-only put
// never shrinks a value.
func (s *State) addedByTxn(t *Txn, repeatsKeys bool) Usage {
	sum := func(ops []TxnOp) (u Usage) {
		for _, o := range ops {
			switch {
			case o.Op == OpPut && !o.KeepValue:
				if more := s.added(o.Key, o.Value); more.Bytes > 0 || !repeatsKeys && !o.CreateOnly {
					u = u.plus(more)
				}
			case o.Op == OpTxn:
				u = u.plus(s.addedByTxn(o.Txn, repeatsKeys))
			}
		}
		return u
	}
	then, otherwise := sum(t.Then), sum(t.Else)
	return Usage{max(then.Bytes, otherwise.Bytes), max(then.Keys, otherwise.Keys)}
}
