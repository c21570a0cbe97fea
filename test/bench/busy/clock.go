package main

import (
	"container/heap"
	"time"
)

// clock holds the simulated time and the actions that are scheduled for later.
type clock struct {
	start   time.Time
	now     time.Duration // since start
	actions actionHeap
	added   int
}

type action struct {
	at    time.Duration
	order int // orders the actions with the same time
	run   func() error
}

// Now returns the simulated wall-clock time.
func (c *clock) Now() time.Time { return c.start.Add(c.now) }

// after schedules an action.
func (c *clock) after(delay time.Duration, run func() error) {
	c.added++
	heap.Push(&c.actions, action{at: c.now + delay, order: c.added, run: run})
}

// runDueActions runs the actions whose time has come.
func (c *clock) runDueActions() error {
	for len(c.actions) > 0 && c.actions[0].at <= c.now {
		if err := heap.Pop(&c.actions).(action).run(); err != nil {
			return err
		}
	}
	return nil
}

// actionHeap is a min-heap ordered by time.
type actionHeap []action

func (h actionHeap) Len() int      { return len(h) }
func (h actionHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *actionHeap) Push(x any)   { *h = append(*h, x.(action)) }

func (h actionHeap) Less(i, j int) bool {
	if h[i].at != h[j].at {
		return h[i].at < h[j].at
	}
	return h[i].order < h[j].order
}

func (h *actionHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
