package save

import (
	"slices"
	"time"
)

const (
	// Scans that take longer than slowScan are followed by pauses of scanPauseFactor times their duration.
	slowScan        = 20 * time.Millisecond
	scanPauseFactor = 20
	maxScanPause    = time.Minute
)

// scanPacer limits the share of time that the scans of a large checkpoint directory take.
type scanPacer struct {
	recent [4]time.Duration
	scans  int
}

// pauseAfter records the duration of a scan and returns the pause before the next scan. The fastest
// recent scan decides, because a save keeps the disk busy and can block a scan of any size for seconds.
func (p *scanPacer) pauseAfter(took time.Duration) time.Duration {
	p.recent[p.scans%len(p.recent)] = took
	p.scans++
	fastest := slices.Min(p.recent[:])
	if fastest <= slowScan {
		return 0
	}
	return min(scanPauseFactor*fastest, maxScanPause)
}
