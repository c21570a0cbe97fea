package main

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// A meter adds up the cost of the server's work, and omits the work of simulated agents and clients.
// The zero meter measures nothing.
type meter struct {
	// read returns a counter that only grows, such as the thread's CPU time in nanoseconds.
	read  func() int64
	depth int // number of active calls of measure
	usage
}

// usage holds a meter's results. Costs have the unit of meter.read.
type usage struct {
	cost         int64
	sentBytes    int64 // to agents and clients
	entries      int   // log entries
	longestApply int64
	longestStep  int64
	// longestPlan is the longest controller step to which no limit applies.
	longestPlan int64
}

// measure runs work of the server and returns its cost. Calls may be nested.
func (m *meter) measure(work func()) int64 {
	if m.read == nil {
		work()
		return 0
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	m.depth++
	before := m.read()
	work()
	cost := m.read() - before
	m.depth--
	if m.depth == 0 {
		m.cost += cost
	}
	return cost
}

// threadCPUTime returns the CPU time of the calling thread in nanoseconds.
func threadCPUTime() int64 {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t); err != nil {
		panic(err)
	}
	return t.Nano()
}
