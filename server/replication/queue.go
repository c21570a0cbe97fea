package replication

// queue is a first-in, first-out queue without duplicates. The zero value is empty.
type queue[T comparable] struct {
	items   []T
	members map[T]bool
}

func (q *queue[T]) len() int { return len(q.items) }

func (q *queue[T]) has(item T) bool { return q.members[item] }

func (q *queue[T]) push(item T) {
	if q.members[item] {
		return
	}
	if q.members == nil {
		q.members = map[T]bool{}
	}
	q.members[item] = true
	q.items = append(q.items, item)
}

// pop removes the oldest item. The queue must not be empty.
func (q *queue[T]) pop() T {
	item := q.items[0]
	q.items = q.items[1:]
	delete(q.members, item)
	if len(q.items) == 0 {
		*q = queue[T]{} // frees the memory of a large backlog
	}
	return item
}
