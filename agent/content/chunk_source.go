package content

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"llmos/agent/checkpoint"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

// This file reads verified chunks of content from the local stores or from the nodes that hold the
// content. It stores nothing.

const (
	// chunkReadTimeout is how long a read retries while no holder answers.
	chunkReadTimeout = time.Minute
	// busyReadFactor extends that time while a holder answers that it has too many connections.
	busyReadFactor = 10
	// sourceIdleTimeout is how long an unused source keeps its manifest and its local content open.
	sourceIdleTimeout = 5 * time.Second
)

// chunkSources shares one chunkSource for each content among the node's tasks. It is safe for
// concurrent use.
type chunkSources struct {
	locate    func(ctx context.Context, d chunk.Digest, name string) (*pb.Route, error)
	openLocal func(chunk.Digest) (*chunk.Content, error)
	onCorrupt func(d chunk.Digest, reason string)
	timeout   func() time.Duration // see chunkReadTimeout
	pool      peerPool
	cache     chunkCache

	mu       sync.Mutex
	byDigest map[chunk.Digest]*chunkSource
}

// chunkSource reads one content. It is safe for concurrent use.
type chunkSource struct {
	all    *chunkSources
	digest chunk.Digest
	// Held while the manifest or the route is requested, so that concurrent reads share the request.
	manifestTurn, routeTurn *semaphore.Weighted

	// Guarded by chunkSources.mu:
	holding  *pb.Holding
	users    int
	reads    int // reads in progress
	lastUsed time.Time
	manifest *chunk.Manifest
	local    *chunk.Content // nil unless a local store has some of the content
	route    *pb.Route
}

// acquire returns the source of the content d, which holding describes.
func (all *chunkSources) acquire(holding *pb.Holding, d chunk.Digest) (s *chunkSource, release func()) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byDigest == nil {
		all.byDigest = map[chunk.Digest]*chunkSource{}
	}
	s = all.byDigest[d]
	if s == nil {
		s = &chunkSource{all: all, digest: d, manifestTurn: semaphore.NewWeighted(1), routeTurn: semaphore.NewWeighted(1)}
		all.byDigest[d] = s
	}
	s.holding = holding
	s.users++
	return s, func() {
		all.mu.Lock()
		s.users--
		s.lastUsed = time.Now()
		var local *chunk.Content
		if s.users == 0 && s.reads == 0 { // open content cannot be deleted
			local, s.local = s.local, nil
		}
		all.mu.Unlock()
		if local != nil {
			_ = local.Close()
		}
	}
}

// trim frees the memory and the files of idle sources. A source in use keeps its route, so that it can
// read while the cluster has no leader.
func (all *chunkSources) trim(now time.Time) {
	idleSince := now.Add(-sourceIdleTimeout)
	var unused []*chunk.Content
	all.mu.Lock()
	for d, s := range all.byDigest {
		if s.reads > 0 || s.lastUsed.After(idleSince) {
			continue
		}
		if s.local != nil {
			unused = append(unused, s.local)
		}
		s.local = nil
		s.manifest = nil
		if s.users == 0 {
			delete(all.byDigest, d)
		}
	}
	all.mu.Unlock()
	for _, c := range unused {
		_ = c.Close()
	}
	all.cache.dropUnusedSince(idleSince)
	all.pool.forgetIdle(now.Add(-chunkReadTimeout))
}

// beginRead returns the local content, which may be nil, and keeps it open until end is called.
func (s *chunkSource) beginRead() (local *chunk.Content, end func()) {
	all := s.all
	all.mu.Lock()
	s.reads++
	local = s.local
	all.mu.Unlock()
	if local == nil {
		local = s.openLocal()
	}
	return local, func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		s.reads--
		s.lastUsed = time.Now()
	}
}

func (s *chunkSource) openLocal() *chunk.Content {
	opened, err := s.all.openLocal(s.digest)
	if errors.Is(err, checkpoint.ErrCorrupt) {
		s.all.onCorrupt(s.digest, err.Error())
	}
	if err != nil {
		return nil
	}
	s.all.mu.Lock()
	other := s.local
	if other == nil {
		s.local = opened
	}
	s.all.mu.Unlock()
	if other == nil {
		return opened
	}
	_ = opened.Close()
	return other
}

// Manifest returns the content's manifest.
func (s *chunkSource) Manifest(ctx context.Context) (*chunk.Manifest, error) {
	local, end := s.beginRead()
	defer end()
	if local != nil {
		return local.Manifest(), nil
	}
	if err := s.manifestTurn.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer s.manifestTurn.Release(1)
	s.all.mu.Lock()
	m := s.manifest
	s.all.mu.Unlock()
	if m != nil {
		return m, nil
	}
	err := s.askHolders(ctx, nil, func(ctx context.Context, conn PeerConn) (err error) {
		m, err = conn.Manifest(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	s.manifest = m
	return m, nil
}

// readChunk returns chunk i of m. The error is a NoIntactCopyError if every holder lacks an intact copy.
func (s *chunkSource) readChunk(ctx context.Context, m *chunk.Manifest, i int) (raw []byte, err error) {
	if m.IsZeroChunk(i) {
		return make([]byte, chunk.MaxSize), nil
	}
	local, end := s.beginRead()
	defer end()
	var localErr error
	if local != nil && local.HasChunk(i) {
		if raw, err = local.ReadChunk(i, nil); err == nil {
			return raw, nil
		}
		localErr = fmt.Errorf("this node's copy: %w", err)
		if errors.Is(err, checkpoint.ErrCorrupt) {
			s.all.onCorrupt(s.digest, err.Error())
		} else if !errors.Is(err, chunk.ErrNotFound) {
			return nil, localErr
		}
	}
	err = s.askHolders(ctx, localErr, func(ctx context.Context, conn PeerConn) (err error) {
		raw, err = conn.ReadChunk(ctx, m, i)
		return err
	})
	return raw, err
}

// askHolders calls ask for one holder after another until a call succeeds. localErr explains why the
// local copy is unusable, and may be nil. The time without a leader does not count toward the timeout,
// because only the leader issues tickets and knows the current holders.
func (s *chunkSource) askHolders(ctx context.Context, localErr error, ask func(context.Context, PeerConn) error) error {
	s.all.mu.Lock()
	holding := s.holding
	s.all.mu.Unlock()
	timeout := s.all.timeout()
	started := time.Now()
	deadline := started.Add(timeout)
	retry := backoff.New(minStageRetryDelay, maxResumeRetryDelay)
	answers := map[string]error{} // the latest error of each node
	var stale *pb.Route
	for {
		route, routeErr := s.currentRoute(ctx, holding, stale)
		stale = route
		if errors.Is(routeErr, ErrNoLeader) && s.hasUsers() {
			started = time.Now()
			deadline = started.Add(timeout)
		}
		for _, source := range s.listHolders(holding, route) {
			askCtx, cancel := context.WithTimeout(ctx, busyReadFactor*timeout)
			err := s.all.pool.use(askCtx, source, s.digest, route.GetTicket(), func(conn PeerConn) error { return ask(askCtx, conn) })
			cancel()
			if err == nil || ctx.Err() != nil {
				return err
			}
			answers[source.NodeID] = err
			if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_LIMIT {
				deadline = started.Add(busyReadFactor * timeout)
			}
		}
		errs := []error{localErr, routeErr}
		isDefinite := route != nil || len(holding.GetSources()) == 0 && fault.Kind(routeErr) == pb.ErrorKind_ERROR_KIND_NOT_FOUND
		for node, err := range answers {
			errs = append(errs, fmt.Errorf("from node %s: %w", node, err))
			isDefinite = isDefinite && isBadCopyAnswer(err)
		}
		if isDefinite {
			return newNoIntactCopyError(holding, errors.Join(errs...))
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("no node that stores %s has responded for %s: %w", contentDisplayName(holding.GetCheckpoint()), timeout, errors.Join(errs...))
		}
		if err := ctxtime.Sleep(ctx, retry.Next()); err != nil {
			return err
		}
	}
}

func (s *chunkSource) hasUsers() bool {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	return s.users > 0
}

// currentRoute returns the latest route. It requests a route from the leader if there is none, or if the
// latest is stale. If the request fails, the result is the earlier route, if any, and the error.
func (s *chunkSource) currentRoute(ctx context.Context, holding *pb.Holding, stale *pb.Route) (*pb.Route, error) {
	latest := func() *pb.Route {
		s.all.mu.Lock()
		defer s.all.mu.Unlock()
		return s.route
	}
	if route := latest(); route != stale {
		return route, nil
	}
	if err := s.routeTurn.Acquire(ctx, 1); err != nil {
		return stale, err
	}
	defer s.routeTurn.Release(1)
	if route := latest(); route != stale {
		return route, nil
	}
	route, err := s.all.locate(ctx, s.digest, contentDisplayName(holding.GetCheckpoint()))
	if err != nil {
		return stale, err
	}
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	s.route = route
	return route, nil
}

// listHolders returns the nodes to ask. The random order spreads a gang's reads over the holders.
func (s *chunkSource) listHolders(holding *pb.Holding, route *pb.Route) []swarm.Source {
	if route == nil {
		return nil
	}
	sources := routeSources(route)
	for _, from := range holding.GetSources() {
		if !slices.ContainsFunc(sources, func(other swarm.Source) bool { return other.NodeID == from.GetNodeId() }) {
			sources = append(sources, swarm.Source{NodeID: from.GetNodeId(), Addr: from.GetAddr()})
		}
	}
	rand.Shuffle(len(sources), func(i, k int) { sources[i], sources[k] = sources[k], sources[i] })
	s.all.pool.sortByHealth(sources)
	return sources
}

// TrimSources frees the manifests, chunks and open files of the parts that have been idle at now.
func (mgr *Manager) TrimSources(now time.Time) { mgr.sources.trim(now) }
