// Package lru provides an in-memory cache that evicts the least recently used entries first.
//
// The package is pure.
package lru

import "iter"

// Cache maps keys to values, and orders the entries by their last use. Each entry has a cost, such
// as 1 or its size in bytes. Only Trim evicts entries, so the caller can vary the limit.
//
// The zero value is an empty cache. A Cache is not safe for concurrent use.
type Cache[K comparable, V any] struct {
	entries map[K]*entry[K, V]
	oldest  *entry[K, V]
	newest  *entry[K, V]
	cost    int
}

type entry[K comparable, V any] struct {
	key   K
	value V
	cost  int
	older *entry[K, V]
	newer *entry[K, V]
}

// Len returns the number of entries.
func (c *Cache[K, V]) Len() int { return len(c.entries) }

// Cost returns the total cost of the entries.
func (c *Cache[K, V]) Cost() int { return c.cost }

// Get returns the value of key, and marks the entry as the most recently used.
func (c *Cache[K, V]) Get(key K) (value V, ok bool) {
	e := c.entries[key]
	if e == nil {
		return value, false
	}
	c.unlink(e)
	c.linkAsNewest(e)
	return e.value, true
}

// Peek returns the value of key without changing the order of the entries.
func (c *Cache[K, V]) Peek(key K) (value V, ok bool) {
	e := c.entries[key]
	if e == nil {
		return value, false
	}
	return e.value, true
}

// Put stores value as the most recently used entry. Put replaces an existing entry for key.
func (c *Cache[K, V]) Put(key K, value V, cost int) {
	c.Remove(key)
	if c.entries == nil {
		c.entries = map[K]*entry[K, V]{}
	}
	e := &entry[K, V]{key: key, value: value, cost: cost}
	c.entries[key] = e
	c.cost += cost
	c.linkAsNewest(e)
}

// Remove removes the entry for key and returns its value.
func (c *Cache[K, V]) Remove(key K) (value V, ok bool) {
	e := c.entries[key]
	if e == nil {
		return value, false
	}
	c.remove(e)
	return e.value, true
}

// Trim evicts the least recently used entries until the total cost is at most maxCost. If onEvict
// is not nil, Trim calls onEvict with each evicted value.
func (c *Cache[K, V]) Trim(maxCost int, onEvict func(V)) {
	for c.cost > maxCost && c.oldest != nil {
		e := c.oldest
		c.remove(e)
		if onEvict != nil {
			onEvict(e.value)
		}
	}
}

// All iterates over the entries, least recently used first. The loop may remove the current entry,
// but must not change the cache in any other way.
func (c *Cache[K, V]) All() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		e := c.oldest
		for e != nil {
			next := e.newer
			if !yield(e.key, e.value) {
				return
			}
			e = next
		}
	}
}

func (c *Cache[K, V]) remove(e *entry[K, V]) {
	c.unlink(e)
	delete(c.entries, e.key)
	c.cost -= e.cost
}

func (c *Cache[K, V]) unlink(e *entry[K, V]) {
	if e.older == nil {
		c.oldest = e.newer
	} else {
		e.older.newer = e.newer
	}
	if e.newer == nil {
		c.newest = e.older
	} else {
		e.newer.older = e.older
	}
}

func (c *Cache[K, V]) linkAsNewest(e *entry[K, V]) {
	e.older = c.newest
	e.newer = nil
	if c.newest == nil {
		c.oldest = e
	} else {
		c.newest.newer = e
	}
	c.newest = e
}
