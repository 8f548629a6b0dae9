package kv

import (
	"cmp"

	"github.com/tidwall/btree"
)

// State refers to most of its trees through the interfaces in this file. The compiler generates all methods of a generic
// type again in every package that can reach that type, even through unexported fields. With concrete trees, this took
// most of the time to build this module. Only the entries keep a concrete tree, because a lookup through an interface
// would allocate its key.

// sortedMap is a btree.Map.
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

// sortedSet is a btree.BTreeG.
type sortedSet[T any] interface {
	Set(T) (T, bool)
	Delete(T) (T, bool)
	Min() (T, bool)
	PopMin() (T, bool)
	Len() int
	Ascend(T, func(T) bool)
	Items() []T
	Copy() sortedSet[T]
}

type treeSet[T any] struct{ *btree.BTreeG[T] }

func newSortedSet[T any](less func(a, b T) bool) sortedSet[T] { return treeSet[T]{newTree(less)} }

func (s treeSet[T]) Copy() sortedSet[T] { return treeSet[T]{s.BTreeG.Copy()} }
