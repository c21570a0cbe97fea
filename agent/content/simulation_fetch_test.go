//go:build !race

package content_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"llmos/agent/content"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

const fetchStallTimeout = 20 * time.Second

// pendingFetch is a transfer between nodes whose caller is blocked until the simulation decides the
// result.
type pendingFetch struct {
	content.FetchRequest
	ctx    context.Context
	since  time.Time
	result chan error
}

func (a *simAgent) queueFetch(ctx context.Context, request content.FetchRequest) error {
	f := &pendingFetch{FetchRequest: request, ctx: ctx, since: time.Now(), result: make(chan error, 1)}
	a.fetches = append(a.fetches, f)
	select {
	case err := <-f.result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// advanceFetches ends some of the node's transfers, with the errors that package swarm returns.
func (n *simNode) advanceFetches() {
	for _, f := range slices.Clone(n.fetches) {
		if f.ctx.Err() == nil {
			if !n.w.HappensAboutEvery(n.w.meanFetchDuration()) {
				continue
			}
			err := n.tryFetch(f)
			if errors.Is(err, swarm.ErrStalled) && time.Since(f.since) < fetchStallTimeout {
				continue
			}
			f.result <- err
			runUntilBlocked()
		}
		n.fetches = slices.DeleteFunc(n.fetches, func(other *pendingFetch) bool { return other == f })
	}
}

// meanFetchDuration returns the time to copy a part. Slow links cannot keep up with the saves.
func (w *simulation) meanFetchDuration() time.Duration {
	if w.faults.slowLinks > 0 {
		return 3 * saveInterval
	}
	return time.Second
}

func (n *simNode) tryFetch(f *pendingFetch) error {
	if f.Background && n.fullDisk > 0 {
		return chunk.ErrNoSpace
	}
	errs := []error{swarm.ErrAllSourcesRejected}
	for _, source := range f.FallbackSources {
		from := n.w.nodeByID(source.NodeId)
		if from.simAgent == nil || n.w.faults.cutNetworkLinks[linkName(n, from)] > 0 {
			errs[0] = swarm.ErrStalled
			continue
		}
		err := n.copyFrom(from, f.Digest)
		if err == nil {
			n.w.Logf("copy %s from %s to %s", f.Name, from.id, n.id)
			return nil
		}
		if errors.Is(err, chunk.ErrCorrupt) {
			from.manager.ReportCorrupt(f.Digest, "a chunk does not match its digest")
		} else if errors.Is(err, chunk.ErrNotFound) {
			err = swarm.ErrContentUnavailable
		}
		errs = append(errs, err)
	}
	return fmt.Errorf("fetch: %w", errors.Join(errs...))
}

func (n *simNode) copyFrom(from *simNode, d chunk.Digest) error {
	source, err := from.manager.Tiers().Open(d)
	if err != nil {
		return err
	}
	defer source.Close()
	data, err := source.ReadChunk(0, nil) // all simulated content has one chunk
	if err != nil {
		return err
	}
	target, err := n.manager.Tiers().OpenFilesForWrite(n.ctx, source.Manifest(), nil)
	if err != nil {
		return err
	}
	if !target.IsComplete() {
		err = target.WriteChunk(0, data)
	}
	return errors.Join(err, target.Close())
}

func linkName(a, b *simNode) string { return min(a.id, b.id) + "|" + max(a.id, b.id) }
