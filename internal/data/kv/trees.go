package kv

import (
	"cmp"

	"github.com/tidwall/btree"
)

// State refers to its B-trees only through the interfaces in this file. The compiler generates all methods of a generic
// type again in every package that can reach that type, even through unexported fields. With concrete types, building
// this module would take more than twice as long. TestTreesAreCompiledOnce fails if a concrete type becomes reachable.

// sortedMap has the methods of btree.Map that this package uses.
type sortedMap[K, V any] interface {
	Get(K) (V, bool)
	Set(K, V) (V, bool)
	Delete(K) (V, bool)
	Len() int
	Scan(func(K, V) bool)
	Ascend(K, func(K, V) bool)
	Keys() []K
	Values() []V
	Copy() sortedMap[K, V]
}

type treeMap[K cmp.Ordered, V any] struct{ *btree.Map[K, V] }

func newSortedMap[K cmp.Ordered, V any]() sortedMap[K, V] { return treeMap[K, V]{new(btree.Map[K, V])} }

func (m treeMap[K, V]) Copy() sortedMap[K, V] { return treeMap[K, V]{m.Map.Copy()} }

// sortedSet has the methods of btree.BTreeG that this package uses.
type sortedSet[T any] interface {
	Get(T) (T, bool)
	GetAt(index int) (T, bool)
	GetHint(T, *btree.PathHint) (T, bool)
	Set(T) (T, bool)
	SetHint(T, *btree.PathHint) (T, bool)
	Load(T) (T, bool)
	Delete(T) (T, bool)
	DeleteHint(T, *btree.PathHint) (T, bool)
	Min() (T, bool)
	PopMin() (T, bool)
	Len() int
	Scan(func(T) bool)
	Reverse(func(T) bool)
	Ascend(T, func(T) bool)
	Descend(T, func(T) bool)
	Items() []T
	Copy() sortedSet[T]
}

type treeSet[T any] struct{ *btree.BTreeG[T] }

// newSortedSet returns a set without a lock of its own, because the callers of State have one.
func newSortedSet[T any](less func(a, b T) bool) sortedSet[T] {
	return treeSet[T]{btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})}
}

func (s treeSet[T]) Copy() sortedSet[T] { return treeSet[T]{s.BTreeG.Copy()} }
