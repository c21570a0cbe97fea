package gossip

import "sync"

// maxQueuedEvents limits the number of undelivered events.
const maxQueuedEvents = 256

// EventKind is the type of a membership change.
type EventKind int

// Event kinds. Left means that the member announced its departure. If the announcement is lost, the
// departure is reported as Failed.
const (
	Joined EventKind = iota + 1
	Left
	Failed
	Updated
	Resync // events were dropped; call Members for the current state
)

// String returns the lowercase name of the kind.
func (k EventKind) String() string {
	names := [...]string{"", "joined", "left", "failed", "updated", "resync"}
	if k < 1 || int(k) >= len(names) {
		return "unknown"
	}
	return names[k]
}

// Event is a membership change. Member is the zero value if Kind is Resync.
type Event struct {
	Kind   EventKind
	Member Member
}

// eventQueue is a bounded queue that never blocks the writer. On overflow, a single Resync event
// replaces all queued events.
type eventQueue struct {
	out chan Event

	mu     sync.Mutex // serializes push and close
	closed bool
}

func newEventQueue() *eventQueue { return &eventQueue{out: make(chan Event, maxQueuedEvents)} }

func (e *eventQueue) push(ev Event) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closed {
		return
	}
	select {
	case e.out <- ev:
	default:
		e.discardQueued()
		e.out <- Event{Kind: Resync}
	}
}

func (e *eventQueue) discardQueued() {
	for {
		select {
		case <-e.out:
		default:
			return
		}
	}
}

// close discards the undelivered events and closes the channel.
func (e *eventQueue) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	e.discardQueued()
	close(e.out)
}
