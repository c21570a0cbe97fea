package state

import "iter"

// minHistoryLen is the number of most recent values that a history always retains. A history
// retains at most twice as many values.
const minHistoryLen = 64

// history is an immutable list of the most recent values of an unbounded sequence. Successive
// versions share nodes. The zero value is an empty history.
type history[T any] struct {
	current  *historyNode[T] // newest batch of values, linked newest first
	length   int
	previous *historyNode[T] // previous batch of minHistoryLen values
}

type historyNode[T any] struct {
	value T
	older *historyNode[T]
}

// add returns the history with value added as the newest element.
func (h history[T]) add(value T) history[T] {
	if h.length == minHistoryLen {
		h = history[T]{previous: h.current}
	}
	return history[T]{current: &historyNode[T]{value, h.current}, length: h.length + 1, previous: h.previous}
}

// newestFirst iterates over the retained values, newest first.
func (h history[T]) newestFirst() iter.Seq[*T] {
	return func(yield func(*T) bool) {
		for _, run := range []*historyNode[T]{h.current, h.previous} {
			for at := run; at != nil; at = at.older {
				if !yield(&at.value) {
					return
				}
			}
		}
	}
}
