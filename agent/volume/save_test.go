package volume

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestVersionHasCopiesWithinOneIntervalOfThePrevious(t *testing.T) {
	const interval = 300 * time.Second
	// Each case lists the seconds from the start of each version until it has its copies.
	for name, seconds := range map[string][]int{
		"quick":                 {1, 1, 1, 1},
		"large first version":   {135, 1, 1},
		"one large edit":        {1, 1, 59, 1},
		"growing changes":       {10, 40, 75, 130, 130},
		"almost half each time": {135, 135, 135},
	} {
		t.Run(name, func(t *testing.T) {
			previous := time.Unix(1000, 0)
			s := saveSchedule{startedAt: previous, endedAt: previous}
			for i, n := range seconds {
				needed := time.Duration(n) * time.Second
				start := s.dueAt(interval)
				if loss := start.Add(needed).Sub(previous); loss > interval {
					t.Errorf("before version %d has its copies, the loss of the node costs %s", i+1, loss)
				}
				previous = start
				s = saveSchedule{startedAt: start, endedAt: start.Add(needed / 10), digest: []byte{byte(i)}}
				s.noteCopies(&pb.VolumeOrder{ManifestSha256: []byte("older"), HasCopies: true}, s.endedAt)
				s.noteCopies(&pb.VolumeOrder{ManifestSha256: s.digest}, s.endedAt)
				s.noteCopies(&pb.VolumeOrder{ManifestSha256: s.digest, HasCopies: true}, start.Add(needed))
			}
		})
	}
}

func TestQuickVersionsAreFourFifthsOfTheIntervalApart(t *testing.T) {
	start := time.Unix(1000, 0)
	s := saveSchedule{startedAt: start, endedAt: start.Add(time.Second), digest: []byte("files")}
	order := &pb.VolumeOrder{ManifestSha256: s.digest, HasCopies: true}
	s.noteCopies(order, start.Add(2*time.Second))
	s.noteCopies(order, start.Add(3*time.Minute))
	if wait := s.dueAt(5 * time.Minute).Sub(start); wait != 4*time.Minute {
		t.Errorf("the next version starts after %s, want 4m", wait)
	}
}
