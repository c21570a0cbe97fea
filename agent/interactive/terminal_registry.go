package interactive

import (
	"slices"
	"sync"
	"time"
)

const (
	maxTerminalsPerTask = 8 // limit on running terminals that can be reattached
	// How long an exit status is kept for a client that missed it.
	exitedTerminalRetention = 10 * time.Minute
)

// terminalRegistry holds the node's terminals, by task ID. The zero value is ready to use.
type terminalRegistry struct {
	mu    sync.Mutex
	tasks map[string][]*terminal
}

// hasCapacity reports whether the task can have another reattachable terminal.
func (r *terminalRegistry) hasCapacity(taskID string) bool {
	n := 0
	for _, t := range r.listForTask(taskID) {
		if t.id != "" && t.isRunning() {
			n++
		}
	}
	return n < maxTerminalsPerTask
}

// add registers a terminal. A reattachable terminal stays registered for exitedTerminalRetention
// after its command exits.
func (r *terminalRegistry) add(taskID string, t *terminal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tasks == nil {
		r.tasks = map[string][]*terminal{}
	}
	r.tasks[taskID] = append(r.tasks[taskID], t)
	go func() {
		t.mu.Lock()
		for t.end == nil {
			t.changed.Wait()
		}
		t.mu.Unlock()
		if t.id == "" {
			r.remove(taskID, t)
			return
		}
		time.AfterFunc(exitedTerminalRetention, func() { r.remove(taskID, t) })
	}()
}

func (r *terminalRegistry) remove(taskID string, t *terminal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	left := slices.DeleteFunc(slices.Clone(r.tasks[taskID]), func(other *terminal) bool { return other == t })
	if r.tasks[taskID] = left; len(left) == 0 {
		delete(r.tasks, taskID)
	}
}

func (r *terminalRegistry) listForTask(taskID string) []*terminal {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.tasks[taskID]
}

// find returns the task's terminal with the given id, or nil if there is none. If id is empty, it
// returns the most recently used running terminal, preferring terminals without a client.
func (r *terminalRegistry) find(taskID, id string) *terminal {
	var best *terminal
	var bestUsed time.Time
	bestFree := false
	for _, t := range r.listForTask(taskID) {
		if id != "" && t.id == id {
			return t
		}
		t.mu.Lock()
		used, free, running := t.lastUsed, t.attached == nil, t.end == nil
		t.mu.Unlock()
		if id != "" || t.id == "" || !running || bestFree && !free {
			continue
		}
		if best == nil || free && !bestFree || used.After(bestUsed) {
			best, bestUsed, bestFree = t, used, free
		}
	}
	return best
}

// closeForClient ends the commands of the task's terminals to which clientID was the last to
// attach.
func (r *terminalRegistry) closeForClient(taskID, clientID string) {
	for _, t := range r.listForTask(taskID) {
		t.mu.Lock()
		matches := t.clientID == clientID
		t.mu.Unlock()
		if matches {
			t.command.Close()
		}
	}
}

// setExitReason records on the task's terminals why the task is being ended. Clients would
// otherwise see only that their command was killed.
func (r *terminalRegistry) setExitReason(taskID, reason string) {
	for _, t := range r.listForTask(taskID) {
		t.mu.Lock()
		t.exitReason = reason
		t.mu.Unlock()
	}
}

// broadcastNotice shows a line of text on all of the task's attached terminals.
func (r *terminalRegistry) broadcastNotice(taskID, text string) {
	for _, t := range r.listForTask(taskID) {
		t.showNotice(text)
	}
}

func (t *terminal) isRunning() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.end == nil
}
