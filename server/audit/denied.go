package audit

import (
	"cmp"
	"maps"
	"slices"
	"sync"
)

// denialKey identifies the denied calls that share one audit line.
type denialKey struct{ actor, role, address, method, object, outcome, authFailure string }

// denialCounter accumulates denied calls between two writes, so that a rejected client cannot fill
// the disk. Identical denials share one line. The denials beyond maxKeysPerAddress share one line
// for their address, and the denials beyond maxKeys share a single line.
type denialCounter struct {
	maxKeys, maxKeysPerAddress int

	mu            sync.Mutex
	lines         map[denialKey]*Line
	keysByAddress map[string]int
}

func newDenialCounter(maxKeys, maxKeysPerAddress int) *denialCounter {
	return &denialCounter{maxKeys: maxKeys, maxKeysPerAddress: maxKeysPerAddress, lines: map[denialKey]*Line{}, keysByAddress: map[string]int{}}
}

// RecordDenied counts a denied call. The counts are written once per minute. A line with AuthFailure
// has separate limits and files, so that a client without credentials cannot displace other lines.
func (l *Log) RecordDenied(line *Line) {
	switch {
	case l == nil:
	case line.AuthFailure != "":
		l.authFailures.add(line)
	default:
		l.denials.add(line)
	}
}

// writeDenials writes and resets the accumulated counts.
func (l *Log) writeDenials() {
	l.failures.reset()
	l.writeLines(&l.calls, l.denials.drain())
	l.writeLines(&l.auth, l.authFailures.drain())
}

func (c *denialCounter) add(line *Line) {
	c.mu.Lock()
	defer c.mu.Unlock()
	key := denialKey{line.Actor, line.Role, line.Address, line.Method, line.Object, line.Outcome, line.AuthFailure}
	summarize := func(address, object string) {
		key = denialKey{address: address, object: object}
		line = &Line{Time: line.Time, Server: line.Server, Address: address, Object: object, Outcome: line.Outcome, AuthFailure: line.AuthFailure}
		if line.AuthFailure != "" {
			line.AuthFailure = failureVarious
		}
	}
	if c.lines[key] == nil && c.keysByAddress[line.Address] >= c.maxKeysPerAddress {
		summarize(line.Address, "other requests")
	}
	if c.lines[key] == nil && len(c.lines) >= c.maxKeys {
		summarize("", "other callers")
	}
	if c.lines[key] == nil {
		c.lines[key] = line
		c.keysByAddress[line.Address]++
	}
	c.lines[key].Count++
}

// drain returns and clears the accumulated lines, sorted by the time of first occurrence.
func (c *denialCounter) drain() []*Line {
	c.mu.Lock()
	defer c.mu.Unlock()
	lines := slices.SortedFunc(maps.Values(c.lines), func(a, b *Line) int {
		return cmp.Or(cmp.Compare(a.Time, b.Time), cmp.Compare(a.Actor, b.Actor), cmp.Compare(a.Address, b.Address), cmp.Compare(a.Method, b.Method))
	})
	clear(c.lines)
	clear(c.keysByAddress)
	return lines
}
