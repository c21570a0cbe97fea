package swarm

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

const (
	minRetryDelay = 100 * time.Millisecond // initial backoff before redialing a source
	maxRetryDelay = 5 * time.Second
	// fallbackDelay is how long a fetch may go without receiving a chunk before the fallback
	// sources are added.
	fallbackDelay = 5 * time.Second
	// DefaultStallTimeout is the default for FetchRequest.StallTimeout.
	DefaultStallTimeout = time.Minute
	// sourceStallTimeout is how long a source with pending requests may send no chunk before its
	// connection is closed. The source may itself be waiting for those chunks, in which case
	// reconnecting is harmless.
	sourceStallTimeout = 15 * time.Second
	// manifestHedgeDelay is how long to wait for one source's manifest before also requesting the
	// manifest from another source.
	manifestHedgeDelay = time.Second
	// maxCorruptChunks is the number of corrupt chunks after which a source is abandoned. One is not
	// enough, because the source may have relayed a corrupt chunk from another node.
	maxCorruptChunks = 3
	// maxNotFoundResponses is the number of NOT_FOUND responses after which a source is abandoned.
	// One is not enough, because the source may be about to fetch the content.
	maxNotFoundResponses = 4
)

// Source is a node to fetch content from.
type Source struct {
	NodeID string
	Addr   string // address of the node's transport port
}

// FetchRequest holds the parameters of Fetch.
type FetchRequest struct {
	Ticket *pb.SignedTicket // identifies the content and authorizes the read
	// All Sources are used concurrently. The Fallback sources are added when the Sources fail or
	// send nothing.
	Sources, Fallback []Source
	// Files selects the files to fetch. The content stays incomplete until it has all files.
	Files chunk.FileSet
	// Base is complete local content to use for delta encoding, and must be one of the ticket's
	// bases. The zero digest disables deltas.
	Base chunk.Digest
	// Background fetches are throttled while foreground transfers are active.
	Background bool
	// Name is a human-readable name for logs.
	Name string
	// StallTimeout is the maximum wait for the next chunk. Zero means DefaultStallTimeout.
	StallTimeout time.Duration
}

// ErrStalled means that no chunk arrived within the request's StallTimeout.
var ErrStalled = errors.New("the transfer made no progress")

// Fetch downloads content into the store and returns when the selected files are complete and synced
// to disk. Chunks from earlier attempts are not downloaded again. If the content is already being
// fetched, Fetch waits for that fetch. A foreground request promotes a running background fetch to
// the foreground.
//
// The error wraps chunk.ErrNoSpace if the disk is full, ErrStalled if no source sends anything, or
// ErrAllSourcesRejected if every source has failed permanently. The error includes the last error
// from each source.
func (s *Swarm) Fetch(ctx context.Context, o FetchRequest) error {
	_, p, err := parseTicket(o.Ticket)
	if err != nil {
		return err
	}
	f, first := s.getOrCreateFetch(p, o)
	for ; !first; f, first = s.getOrCreateFetch(p, o) {
		err := f.joinAndWait(ctx, o)
		hadSameGoal := f.files == nil && o.Files == nil && !errors.Is(err, context.Canceled)
		if hadSameGoal || ctx.Err() != nil {
			return err
		}
	}
	if !s.Store.HasFiles(p.content, o.Files) {
		f.err = f.run(ctx)
		s.Log.Debug("content fetch finished", "content", p.content, "name", o.Name, "took", time.Since(f.startedAt), "bytes", f.receivedBytes.Load(),
			"wire", f.wireBytes.Load(), "useless", f.duplicateBytes.Load(), "why", f.codecExplanation, "error", f.err)
	}
	s.mu.Lock()
	delete(s.fetches, p.content)
	s.mu.Unlock()
	close(f.done)
	return f.err
}

// getOrCreateFetch returns the running fetch of the content, or registers a new fetch. If first is
// true, the fetch is new and the caller must run it.
func (s *Swarm) getOrCreateFetch(p *accessGrant, o FetchRequest) (f *activeFetch, first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f = s.fetches[p.content]; f != nil {
		return f, false
	}
	f = newActiveFetch(s, p, o)
	s.fetches[p.content] = f
	return f, true
}

// UpdateSources replaces the sources of a running fetch and, if ticket is not nil, the ticket. The
// fallback sources do not change. A removed source stays in use until one of the new sources has
// connected. Open connections keep the key of the ticket that opened them. UpdateSources reports
// whether the content is being fetched.
func (s *Swarm) UpdateSources(d chunk.Digest, sources []Source, ticket *pb.SignedTicket) bool {
	s.mu.Lock()
	f := s.fetches[d]
	s.mu.Unlock()
	if f == nil {
		return false
	}
	f.mu.Lock()
	f.request.Sources = slices.Clone(sources)
	f.sourcesVersion++
	if ticket != nil {
		f.request.Ticket = ticket
	}
	f.mu.Unlock()
	f.wake.broadcast()
	return true
}

// setSourceFailing records why a source is failing. A nil err means that the source is not failing.
func (f *activeFetch) setSourceFailing(node string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if delete(f.failing, node); err != nil {
		f.failing[node] = err
	}
}

func (s *Swarm) isFetching(d chunk.Digest) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fetches[d] != nil
}

// activeFetch is the state of a running Fetch.
type activeFetch struct {
	swarm        *Swarm
	ctx          context.Context // ends with the fetch
	digest       chunk.Digest
	files        chunk.FileSet
	contentReady chan struct{} // closed when content is set
	done         chan struct{} // closed when err is set
	err          error
	wake         *broadcastSignal // wakes the run loop
	frameSignal  *broadcastSignal
	startedAt    time.Time

	foreground     atomic.Bool // false for a background fetch
	wireBytes      atomic.Int64
	receivedBytes  atomic.Int64 // decoded bytes of the new chunks received
	duplicateBytes atomic.Int64 // decoded bytes of received chunks that were not pending

	arrivals     chan receivedChunk
	manifestSlot chan struct{} // semaphore held while a connection downloads the manifest
	contentMu    sync.Mutex    // held while content is opened and set

	content     *chunk.Content // set before contentReady is closed
	baseContent *chunk.Content // open handle to request.Base, or nil
	base        *deltaBase     // set together with content
	manifest    *chunk.Manifest

	mu             sync.Mutex
	request        FetchRequest
	sourcesVersion int          // incremented by UpdateSources
	picker         *chunkPicker // nil until contentReady is closed
	conns          map[int]*downloadConn
	// failing holds errors by node ID, for sources whose last connection ended through a fault of the
	// source.
	failing     map[string]error
	lastConnID  int
	lastChunkAt time.Time // when the last new chunk arrived
	isOpening   bool      // the store is looking for chunks that it already has
	fatal       error
	// fullTags is set after a chunk with a header tag was corrupt. Only a full tag shows whether the
	// network or the source caused the damage.
	fullTags         bool
	stripes          stripeProbe
	codecExplanation string
	meter            rateMeter // rate of chunk bytes from all sources
}

func newActiveFetch(s *Swarm, p *accessGrant, o FetchRequest) *activeFetch {
	if o.StallTimeout == 0 {
		o.StallTimeout = DefaultStallTimeout
	}
	f := &activeFetch{swarm: s, digest: p.content, files: o.Files, request: o, contentReady: make(chan struct{}), done: make(chan struct{}), wake: newBroadcastSignal(), startedAt: time.Now(),
		arrivals: make(chan receivedChunk), manifestSlot: make(chan struct{}, 1), conns: map[int]*downloadConn{}, failing: map[string]error{}, lastChunkAt: time.Now()}
	f.foreground.Store(!o.Background)
	return f
}

// joinAndWait waits for a fetch that another caller started. The sources of o are added to that
// fetch as fallbacks.
func (f *activeFetch) joinAndWait(ctx context.Context, o FetchRequest) error {
	f.mu.Lock()
	for _, source := range append(o.Sources, o.Fallback...) {
		if !slices.Contains(f.request.Sources, source) && !slices.Contains(f.request.Fallback, source) {
			f.request.Fallback = append(slices.Clone(f.request.Fallback), source)
		}
	}
	f.mu.Unlock()
	if !o.Background {
		f.promote()
	}
	select {
	case <-f.done:
		return f.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// promote gives the fetch foreground priority.
func (f *activeFetch) promote() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.foreground.Swap(true) {
		f.reconnectAllLocked(errPromotedToForeground)
	}
}

// promoteFetch promotes the running fetch of some content, if there is one.
func (s *Swarm) promoteFetch(d chunk.Digest) {
	s.mu.Lock()
	f := s.fetches[d]
	s.mu.Unlock()
	if f != nil {
		f.promote()
	}
}

// errSourceStalled closes the connection to a source that sends none of the requested chunks.
var errSourceStalled = fmt.Errorf("the source node sent no data for %s", sourceStallTimeout)

// errPromotedToForeground closes the connections of a promoted background fetch, so that they
// reconnect in the foreground.
var errPromotedToForeground = errors.New("the background transfer is restarting at foreground priority")

// run is the main loop of a fetch. It maintains a connection to every source and monitors progress
// until the fetch completes or fails.
func (f *activeFetch) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	f.ctx = ctx
	frameSignal, done := f.swarm.acquireContent(f.digest)
	f.frameSignal = frameSignal
	defer done()
	var work sync.WaitGroup
	defer func() {
		cancel()
		work.Wait()
		f.closeContent()
	}()
	if err := f.openLocalState(ctx); err != nil {
		return err
	}
	sources := &sourceSet{fetch: f, ctx: ctx, wg: &work, workers: map[Source]*sourceWorker{}}
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for workers := 0; ; {
		wake := f.wake.waitChan()
		for ; workers < f.wantedDecodeWorkers(); workers++ {
			work.Go(func() { f.processReceivedChunks(ctx) })
		}
		done, err := f.pollProgress()
		if !done {
			done, err = sources.reconcile()
		}
		if done && err != nil {
			return fmt.Errorf("fetch %s: %w", f.digest, errors.Join(append([]error{err}, sources.sourceErrors()...)...))
		}
		if done {
			return nil
		}
		select {
		case <-wake:
		case <-ticker.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// wantedDecodeWorkers returns the number of decode workers for the current connections.
func (f *activeFetch) wantedDecodeWorkers() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	perConn := numCodecWorkers()
	if f.base != nil && f.foreground.Load() {
		perConn = numDeltaWorkers()
	}
	return max(perConn, min(runtime.GOMAXPROCS(0), perConn*len(f.conns)))
}

// pollProgress updates the transfer rates, disconnects stalled sources and reports whether the
// fetch has ended.
func (f *activeFetch) pollProgress() (done bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	f.meter.updateRate(now)
	f.probeStripesLocked(now)
	for id, in := range f.conns {
		if _, ok := in.meter.updateRate(now); ok && f.picker != nil {
			f.picker.setSourceRate(id, in.meter.rate)
			in.wake.broadcast() // this source may take over chunks from a source that has slowed down
		}
		if f.picker == nil || !f.picker.hasPending(id) {
			in.lastActivity = now
		} else if now.Sub(in.lastActivity) > sourceStallTimeout {
			in.cancel(errSourceStalled)
		}
	}
	hasAllChunks := f.picker != nil && f.picker.remaining == 0
	isSyncing := hasAllChunks && f.content.MissingChunksOf(f.files) == nil
	if f.isOpening || isSyncing { // the fetch is waiting for the local disk, not for a source
		f.lastChunkAt = now
	}
	switch {
	case f.fatal != nil:
		return true, f.fatal
	case hasAllChunks && f.content.HasFiles(f.files):
		return true, nil
	case now.Sub(f.lastChunkAt) > f.request.StallTimeout:
		return true, fmt.Errorf("%w for %s", ErrStalled, f.request.StallTimeout)
	}
	return false, nil
}

// openLocalState opens the delta base and any partial content from an earlier attempt.
func (f *activeFetch) openLocalState(ctx context.Context) error {
	if f.request.Base != (chunk.Digest{}) {
		before, err := f.swarm.Store.Open(f.request.Base)
		if f.baseContent = before; err != nil || !before.IsComplete() {
			f.request.Base = chunk.Digest{}
		}
	}
	m, err := f.swarm.Store.Manifest(f.digest)
	if err != nil {
		return nil // no earlier attempt; a source will supply the manifest
	}
	return f.openContent(ctx, m)
}

// openContent opens the content for writing, creates the picker and closes contentReady. That can take
// minutes, because the store verifies the local files that it reuses.
func (f *activeFetch) openContent(ctx context.Context, m *chunk.Manifest) error {
	if len(f.files) > 0 && f.files[len(f.files)-1] >= len(m.Entries) {
		return fmt.Errorf("the content has no file %d", f.files[len(f.files)-1])
	}
	f.setOpening(true)
	defer f.setOpening(false)
	c, err := f.swarm.Store.OpenFilesForWrite(ctx, m, f.files)
	if err != nil {
		return err
	}
	f.content, f.manifest = c, c.Manifest()
	lanes := assignLanes(f.manifest.NumChunks(), f.manifest.Chunk)
	f.mu.Lock()
	if f.request.Base != (chunk.Digest{}) {
		f.base = newDeltaBase(f.manifest, f.baseContent)
	}
	f.picker = newChunkPicker(c.MissingChunksOf(f.files), lanes, func(i int) int { return f.manifest.Chunk(i).Size })
	f.mu.Unlock()
	close(f.contentReady)
	f.wake.broadcast()
	return nil
}

func (f *activeFetch) setOpening(isOpening bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.isOpening = isOpening
	f.lastChunkAt = time.Now()
}

// closeContent closes the fetch's content and delta base.
func (f *activeFetch) closeContent() {
	if f.baseContent != nil {
		_ = f.baseContent.Close()
	}
	if f.content != nil {
		if err := f.content.Close(); err != nil {
			f.swarm.Log.Warn("failed to save the fetched content; it may need to be fetched again", "content", f.digest, "error", err)
		}
	}
}

// fail ends the fetch with an error that switching to another source cannot fix.
func (f *activeFetch) fail(err error) {
	f.mu.Lock()
	if f.fatal == nil {
		f.fatal = err
	}
	f.mu.Unlock()
	f.wake.broadcast()
}

// isPermanentError reports whether retrying the same source would fail with the same error.
func isPermanentError(err error) bool {
	switch fault.Kind(err) {
	case pb.ErrorKind_ERROR_KIND_DENIED, pb.ErrorKind_ERROR_KIND_INVALID:
		return true
	}
	return errors.Is(err, ErrContentUnavailable)
}
