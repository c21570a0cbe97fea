package swarm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"llmos/transport/chunk"
)

// maxFailureRunes limits the length of an error in Progress.Reason.
const maxFailureRunes = 400

// Progress is a snapshot of a running fetch.
type Progress struct {
	Content    chunk.Digest
	Since      time.Time // start time
	Size, Done int64     // total and present bytes; 0 until the manifest has arrived
	Moved      int64     // decoded bytes received by this fetch
	Wire       int64     // bytes received on the wire
	Rate       float64   // decoded bytes per second
	Sources    []string  // IDs of the connected sources, sorted
	Failing    []string  // IDs of the failing sources, sorted
	Background bool
	// Reason is the source's explanation of its choice of codec. If no source is connected, Reason is
	// the error of the first failing source.
	Reason string
}

// FetchProgress returns the progress of all running fetches, oldest first.
func (s *Swarm) FetchProgress() []Progress {
	s.mu.Lock()
	running := slices.Collect(maps.Values(s.fetches))
	s.mu.Unlock()
	out := make([]Progress, 0, len(running))
	for _, f := range running {
		out = append(out, f.progress())
	}
	slices.SortFunc(out, func(a, b Progress) int {
		return cmp.Or(a.Since.Compare(b.Since), slices.Compare(a.Content[:], b.Content[:]))
	})
	return out
}

func (f *activeFetch) progress() Progress {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := Progress{Content: f.digest, Since: f.startedAt, Moved: f.receivedBytes.Load(), Wire: f.wireBytes.Load(),
		Rate: f.meter.rate, Background: !f.foreground.Load(), Reason: f.codecExplanation}
	for _, in := range f.conns {
		p.Sources = append(p.Sources, in.source.NodeID)
	}
	for node := range f.failing {
		if !slices.Contains(p.Sources, node) {
			p.Failing = append(p.Failing, node)
		}
	}
	slices.Sort(p.Sources)
	p.Sources = slices.Compact(p.Sources) // a source can have several connections
	slices.Sort(p.Failing)
	if len(p.Sources) == 0 && len(p.Failing) > 0 {
		p.Reason = fmt.Sprintf("%.*s", maxFailureRunes, f.failing[p.Failing[0]].Error())
	}
	if f.picker != nil {
		p.Size = f.manifest.SizeOf(f.files)
		p.Done = p.Size - f.picker.remainingBytes
	}
	return p
}
