package transport_test

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"llmos/transport"
)

// TestCrowdTakesTurns: when thousands have something to do at once, one who stands beside them runs again after a few have done theirs.
func TestCrowdTakesTurns(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const crowd, fewMost = 10_000, 200
	var (
		port         transport.Port
		worked       atomic.Int64
		stand, ended sync.WaitGroup
		begin        = make(chan struct{})
	)
	stand.Add(crowd)
	for range crowd {
		ended.Go(func() {
			stand.Done()
			<-begin
			port.AwaitTurn()
			worked.Add(1)
		})
	}
	stand.Wait()
	close(begin)
	longest := int64(0)
	for seen := int64(0); seen < crowd; runtime.Gosched() {
		now := worked.Load()
		longest, seen = max(longest, now-seen), now
	}
	ended.Wait()
	if longest > fewMost {
		t.Errorf("%d of the crowd worked in a row, want at most %d", longest, fewMost)
	}
}
