package clienttransfer

import (
	"runtime"
	"sync"
)

const (
	// minWantedConns keeps a host with few cores busy while some connections wait for the disk or the link.
	minWantedConns = 4
	// maxExtraWorkers limits the workers that all transfers of a process have in addition to one
	// worker each. A worker holds two chunks, so the limit bounds memory on hosts with many cores.
	maxExtraWorkers = 24
)

// workerBudget divides maxExtraWorkers among concurrent transfers.
type workerBudget struct {
	mu   sync.Mutex
	used int
}

var processWorkers workerBudget

// reserveWorkers returns the number of workers for a new transfer. Call release once when it ends.
func reserveWorkers() (workers int, release func()) {
	return processWorkers.reserve(runtime.GOMAXPROCS(0))
}

// reserveConns is like reserveWorkers for direct connections, which have one worker each.
func reserveConns() (conns int, release func()) {
	return processWorkers.reserve(max(runtime.GOMAXPROCS(0), minWantedConns))
}

// reserve grants the wanted workers, but leaves half of the free budget to later transfers.
func (b *workerBudget) reserve(wanted int) (workers int, release func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	extra := min(wanted-1, (maxExtraWorkers-b.used)/2)
	b.used += extra
	return 1 + extra, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.used -= extra
	}
}
