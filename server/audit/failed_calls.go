package audit

import (
	"sync"

	"google.golang.org/protobuf/proto"
)

// This file keeps failed calls from displacing other lines. A rejected request costs its caller nothing.

const (
	maxFailedRequestBytes = 1000 // a larger request of a failed call is omitted from the line
	maxFailedNameBytes    = 256
	maxFailuresPerActor   = 10 // failed calls with their own line, between two writes of the denials
)

// failureCounter counts the failed calls of each actor. The zero value is ready to use.
type failureCounter struct {
	mu      sync.Mutex
	byActor map[string]int
}

// admit counts a failed call, and reports whether the call gets its own line.
func (c *failureCounter) admit(actor string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byActor == nil {
		c.byActor = map[string]int{}
	}
	if c.byActor[actor] == 0 && len(c.byActor) >= maxDenialKeys {
		return false
	}
	c.byActor[actor]++
	return c.byActor[actor] <= maxFailuresPerActor
}

func (c *failureCounter) reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.byActor)
}

// recordFailure records a failed call with a short line. An actor's further failures are counted like denials.
func (l *Log) recordFailure(line *Line, req any) {
	if l == nil {
		return
	}
	if !l.failures.admit(line.Actor) {
		l.denials.add(line)
		return
	}
	line.SetRequest(req)
	if m, isMessage := req.(proto.Message); isMessage && len(line.Request) > maxFailedRequestBytes {
		line.Request, line.RequestBytes = nil, proto.Size(m)
	}
	for _, name := range []*string{&line.Node, &line.Queue, &line.Job} {
		*name = (*name)[:min(len(*name), maxFailedNameBytes)]
	}
	l.RecordCall(line)
}
