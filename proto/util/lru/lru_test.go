package lru

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

type item struct{ key, value, cost int }

// model is a cache in a slice, least recently used first.
type model []item

func (m model) find(key int) (item, bool) {
	i := slices.IndexFunc(m, func(it item) bool { return it.key == key })
	if i < 0 {
		return item{}, false
	}
	return m[i], true
}

func (m model) without(key int) model {
	return slices.DeleteFunc(m, func(it item) bool { return it.key == key })
}

func (m model) cost() int {
	total := 0
	for _, it := range m {
		total += it.cost
	}
	return total
}

func TestCacheMatchesSliceModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var c Cache[int, int]
		var m model
		keys := rapid.IntRange(0, 7)
		checkLookup := func(t *rapid.T, name string, lookup func(int) (int, bool)) (item, bool) {
			key := keys.Draw(t, "key")
			want, wantOK := m.find(key)
			if got, ok := lookup(key); got != want.value || ok != wantOK {
				t.Fatalf("%s(%d) = %d, %t; want %d, %t", name, key, got, ok, want.value, wantOK)
			}
			return want, wantOK
		}
		t.Repeat(map[string]func(*rapid.T){
			"put": func(t *rapid.T) {
				it := item{key: keys.Draw(t, "key"), value: rapid.Int().Draw(t, "value"), cost: rapid.IntRange(0, 5).Draw(t, "cost")}
				c.Put(it.key, it.value, it.cost)
				m = append(m.without(it.key), it)
			},
			"get": func(t *rapid.T) {
				if it, ok := checkLookup(t, "Get", c.Get); ok {
					m = append(m.without(it.key), it)
				}
			},
			"peek": func(t *rapid.T) { checkLookup(t, "Peek", c.Peek) },
			"remove": func(t *rapid.T) {
				if it, ok := checkLookup(t, "Remove", c.Remove); ok {
					m = m.without(it.key)
				}
			},
			"remove during iteration": func(t *rapid.T) {
				parity := rapid.IntRange(0, 1).Draw(t, "parity")
				for key := range c.All() {
					if key%2 == parity {
						c.Remove(key)
					}
				}
				m = slices.DeleteFunc(m, func(it item) bool { return it.key%2 == parity })
			},
			"trim": func(t *rapid.T) {
				limit := rapid.IntRange(0, 20).Draw(t, "limit")
				var got, want []int
				c.Trim(limit, func(value int) { got = append(got, value) })
				for m.cost() > limit {
					want = append(want, m[0].value)
					m = m[1:]
				}
				if !slices.Equal(got, want) {
					t.Fatalf("Trim(%d) evicted %v, want %v", limit, got, want)
				}
			},
			"": func(t *rapid.T) {
				var got model
				for key, value := range c.All() {
					got = append(got, item{key: key, value: value, cost: c.entries[key].cost})
				}
				if !slices.Equal(got, m) {
					t.Fatalf("All() returned %v, want %v", got, m)
				}
				if c.Len() != len(m) || c.Cost() != m.cost() {
					t.Fatalf("Len(), Cost() = %d, %d; want %d, %d", c.Len(), c.Cost(), len(m), m.cost())
				}
			},
		})
	})
}

func TestOnlyPutAllocates(t *testing.T) {
	var c Cache[int, int]
	evicted := 0
	allocs := testing.AllocsPerRun(100, func() {
		c.Put(1, 1, 1)
		c.Get(1)
		c.Peek(1)
		c.Trim(0, func(int) { evicted++ })
	})
	if allocs != 1 {
		t.Errorf("Put, Get, Peek and Trim made %v allocations, want 1", allocs)
	}
}
