package swarm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
)

// sourceSet manages the sources of one fetch, with one sourceWorker goroutine per source. Only the
// goroutine in activeFetch.run may use a sourceSet.
type sourceSet struct {
	fetch          *activeFetch
	ctx            context.Context
	wg             *sync.WaitGroup
	workers        map[Source]*sourceWorker
	sourcesVersion int // activeFetch.sourcesVersion at the last reconcile
}

// sourceWorker is the state of the goroutine that downloads from one source and reconnects after
// errors.
type sourceWorker struct {
	source    Source
	cancel    context.CancelFunc
	connected atomic.Bool // the handshake has succeeded and the connection is open

	mu        sync.Mutex
	lastErr   error // error that ended the last connection
	permanent bool  // the source will not be retried
}

func (w *sourceWorker) lastError() (lastErr error, done bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastErr, w.permanent
}

func (w *sourceWorker) recordError(err error, done bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastErr, w.permanent = err, done
}

// reconcile starts and stops workers to match the requested sources. The fallback sources are added
// when the primary sources fail or send nothing. done is true, with ErrAllSourcesRejected, once
// every source has failed permanently.
func (ss *sourceSet) reconcile() (done bool, err error) {
	f := ss.fetch
	f.mu.Lock()
	wanted, fallback, quiet, routes := f.request.Sources, f.request.Fallback, time.Since(f.lastChunkAt) > fallbackDelay, f.sourcesVersion
	f.mu.Unlock()
	if routes != ss.sourcesVersion { // after UpdateSources, retry the sources that had failed permanently
		ss.sourcesVersion = routes
		maps.DeleteFunc(ss.workers, func(_ Source, worker *sourceWorker) bool { _, done := worker.lastError(); return done })
	}
	if len(wanted) == 0 && len(fallback) == 0 {
		return false, nil // wait for UpdateSources or the stall timeout
	}
	if quiet || len(wanted) == 0 || ss.allFailedPermanently(wanted) {
		wanted = append(slices.Clone(wanted), fallback...)
	}
	answered := false
	for _, s := range wanted {
		if ss.workers[s] == nil {
			ss.startWorker(s)
		}
		answered = answered || ss.workers[s].connected.Load()
	}
	for s, worker := range ss.workers {
		if answered && !slices.Contains(wanted, s) && !slices.Contains(fallback, s) {
			worker.cancel()
			delete(ss.workers, s)
		}
	}
	if ss.allFailedPermanently(wanted) && ss.allFailedPermanently(fallback) {
		return true, ErrAllSourcesRejected
	}
	return false, nil
}

// ErrAllSourcesRejected means that every source of a fetch has failed permanently.
var ErrAllSourcesRejected = errors.New("no source node can provide the content")

func (ss *sourceSet) allFailedPermanently(sources []Source) bool {
	return !slices.ContainsFunc(sources, func(s Source) bool {
		worker := ss.workers[s]
		if worker == nil {
			return true
		}
		_, done := worker.lastError()
		return !done
	})
}

// sourceErrors returns the last error of each source that has failed.
func (ss *sourceSet) sourceErrors() (out []error) {
	for s, worker := range ss.workers {
		if err, _ := worker.lastError(); err != nil {
			out = append(out, fmt.Errorf("from node %s: %w", s.NodeID, err))
		}
	}
	return out
}

// startWorker starts the goroutine that downloads from s, retrying with exponential backoff.
func (ss *sourceSet) startWorker(s Source) {
	ctx, cancel := context.WithCancel(ss.ctx)
	worker := &sourceWorker{source: s, cancel: cancel}
	ss.workers[s] = worker
	ss.wg.Go(func() {
		defer cancel()
		corrupt, notFound := 0, 0
		retry := backoff.New(minRetryDelay, maxRetryDelay)
		for {
			moved, err := ss.fetch.downloadFrom(ctx, worker)
			worker.connected.Store(false)
			if ctx.Err() != nil {
				return
			}
			if errors.Is(err, chunk.ErrCorrupt) {
				corrupt++
			}
			if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
				notFound++
			}
			done := isPermanentError(err) || corrupt >= maxCorruptChunks || notFound >= maxNotFoundResponses
			failure := err
			if !done && (errors.Is(err, errPromotedToForeground) || isSourceNotReady(err)) {
				failure = nil
			}
			ss.fetch.setSourceFailing(s.NodeID, failure)
			worker.recordError(err, done)
			ss.fetch.swarm.Log.Debug("failed to fetch from a source node", "content", ss.fetch.digest, "node", s.NodeID, "for_good", done, "error", err)
			ss.fetch.wake.broadcast()
			if moved {
				retry.Reset()
			}
			if done || ctxtime.Sleep(ctx, retry.Next()) != nil {
				return
			}
		}
	})
}

// isSourceNotReady reports whether err may only mean that the source has not started its own fetch
// yet. Nodes in a relay chain all start at about the same time.
func isSourceNotReady(err error) bool {
	kind := fault.Kind(err)
	return kind == pb.ErrorKind_ERROR_KIND_NOT_FOUND || kind == pb.ErrorKind_ERROR_KIND_UNAVAILABLE
}
