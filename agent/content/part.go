package content

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/exec/starterror"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

const (
	// How long to retry while the source nodes are unreachable.
	resumeFetchTimeout  = 30 * time.Second
	minStageRetryDelay  = 100 * time.Millisecond
	maxResumeRetryDelay = 2 * time.Second
)

// NoIntactCopyError reports that every node that was asked for a task's resume checkpoint gave a
// definite answer: the node's copy is corrupt or missing.
type NoIntactCopyError struct {
	SourceIDs []string // the nodes that were asked, other than this node
	err       error
}

func (e *NoIntactCopyError) Error() string {
	return "cannot load the checkpoint to resume from: " + e.err.Error()
}
func (e *NoIntactCopyError) Unwrap() error { return e.err }

func newNoIntactCopyError(holding *pb.Holding, cause error) error {
	c := holding.GetCheckpoint()
	e := &NoIntactCopyError{err: fmt.Errorf("step %d of rank %d: %w", c.GetStep(), c.GetRank(), cause)}
	for _, source := range holding.GetSources() {
		e.SourceIDs = append(e.SourceIDs, source.GetNodeId())
	}
	return e
}

// Part is the content of one rank's checkpoint, which a task reads from this node's stores or from
// other nodes.
type Part struct {
	// IsReplica makes the node report a complete copy to the servers. Set the field before Use.
	IsReplica bool

	manager      *Manager
	holding      *pb.Holding
	digest       checkpoint.Digest
	source       *chunkSource
	isDownloaded bool // the part was fetched from a store outside the cluster
	requestedAt  time.Time
	releases     []func()
}

// OpenPart returns the part that holding describes. The node keeps the part until Release is
// called.
func (mgr *Manager) OpenPart(holding *pb.Holding) (*Part, error) {
	d, err := checkpoint.ParseDigest(holding.GetCheckpoint().GetManifestSha256())
	if err != nil {
		return nil, newNoIntactCopyError(holding, err)
	}
	source, releaseSource := mgr.sources.acquire(holding, d)
	p := &Part{manager: mgr, holding: holding, digest: d, source: source, requestedAt: time.Now()}
	p.releases = []func(){releaseSource, mgr.pinDigest(d)}
	return p, nil
}

// Release lets the node drop the part.
func (p *Part) Release() {
	for _, release := range p.releases {
		release()
	}
}

// Checkpoint returns the servers' record of the part.
func (p *Part) Checkpoint() *pb.Checkpoint { return p.holding.GetCheckpoint() }

// Digest returns the digest of the part's manifest.
func (p *Part) Digest() checkpoint.Digest { return p.digest }

// RequestedAt returns the time at which the part was opened.
func (p *Part) RequestedAt() time.Time { return p.requestedAt }

// IsLocal reports whether either tier of this node has the complete part.
func (p *Part) IsLocal() bool { return p.manager.tiers.Has(p.digest) }

// IsInMemory reports whether the memory tier has the part under the part's key.
func (p *Part) IsInMemory() bool { return p.manager.IsInMemory(refFromProto(p.Checkpoint(), p.digest)) }

// Manifest returns the part's manifest, from this node or from another node.
func (p *Part) Manifest(ctx context.Context) (*chunk.Manifest, error) { return p.source.Manifest(ctx) }

// File returns a reader for the file that has the given manifest path and size.
func (p *Part) File(path string, size int64) *SourceFile {
	return &SourceFile{source: p.source, path: path, size: size}
}

// ExplainReadError classifies an error from the part's source. A timeout or a local error is the
// node's fault, and the next attempt resumes from the same step.
func (p *Part) ExplainReadError(err error) error {
	_, isDefinite := errors.AsType[*NoIntactCopyError](err)
	if err == nil || isDefinite || errors.Is(err, checkpoint.ErrNoSpace) || errors.Is(err, context.Canceled) {
		return err
	}
	c := p.Checkpoint()
	return starterror.Wrap(starterror.Node, false, fmt.Errorf("cannot fetch or read the checkpoint at step %d of rank %d; "+
		"the next attempt will retry the same step: %w", c.GetStep(), c.GetRank(), err))
}

// Use calls use with a store that has the given files of the part, and fetches the files first
// if necessary. If a replica does not match its digest, the next replica is tried.
func (p *Part) Use(ctx context.Context, files chunk.FileSet, use func(*checkpoint.Store) error) error {
	mgr := p.manager
	if len(p.holding.GetStored().GetParts()) > 0 && !p.isDownloaded {
		release, err := mgr.fetchFromExternalStore(ctx, p.holding, p.digest)
		if err != nil {
			return err
		}
		p.isDownloaded = true
		p.releases = append(p.releases, release)
	}
	deadline := mgr.now().Add(resumeFetchTimeout)
	retry := backoff.New(minStageRetryDelay, maxResumeRetryDelay)
	for {
		err := p.useOrFetch(ctx, files, use)
		if _, definite := errors.AsType[*NoIntactCopyError](err); err == nil || definite || ctx.Err() != nil || errors.Is(err, checkpoint.ErrNoSpace) {
			return err
		}
		if mgr.now().After(deadline) {
			return p.ExplainReadError(err)
		}
		if err := ctxtime.Sleep(ctx, retry.Next()); err != nil {
			return err
		}
	}
}

// useOrFetch calls use, first fetching the part if the local copy is missing or corrupt.
func (p *Part) useOrFetch(ctx context.Context, files chunk.FileSet, use func(*checkpoint.Store) error) error {
	mgr := p.manager
	d, holding := p.digest, p.holding
	store := func() *checkpoint.Store {
		if held := mgr.memory.JobStore(p.Checkpoint().GetJobId()); held != nil && p.IsInMemory() {
			return held
		}
		return mgr.Store
	}
	var corruptErr error
	wasComplete := mgr.Store.Has(d)
	if mgr.Store.HasFiles(d, files) || p.IsInMemory() {
		err := use(store())
		if !errors.Is(err, checkpoint.ErrCorrupt) {
			return err
		}
		corruptErr = fmt.Errorf("this node's copy: %w", err)
		mgr.ReportCorrupt(d, err.Error())
	}
	asksSources := mgr.memory.FindStoreWith(d) == nil
	var err error
	becomesReplica := p.IsReplica && files == nil || wasComplete && corruptErr != nil
	if becomesReplica || !asksSources || len(holding.GetSources()) == 0 {
		err = mgr.fetchHolding(ctx, holding, d, false)
	} else { // the servers record no copy
		err = mgr.fetchContent(ctx, FetchRequest{Digest: d, Name: contentDisplayName(p.Checkpoint()), Files: files, FallbackSources: holding.GetSources()})
	}
	switch {
	case err == nil:
		return use(store())
	case asksSources && provesNoIntactCopy(err):
		return newNoIntactCopyError(holding, errors.Join(corruptErr, err))
	}
	return errors.Join(corruptErr, err)
}

// provesNoIntactCopy reports whether a fetch failed because every source sent corrupt data or said
// that it lacks the content. A timeout, a denied request and an answer from the leader prove nothing.
func provesNoIntactCopy(err error) bool {
	for e := err; e != nil; e = errors.Unwrap(e) {
		if joined, ok := e.(interface{ Unwrap() []error }); ok && errors.Is(e, swarm.ErrAllSourcesRejected) {
			return !slices.ContainsFunc(joined.Unwrap(), func(e error) bool { return e != swarm.ErrAllSourcesRejected && !isBadCopyAnswer(e) })
		}
	}
	return errors.Is(err, ErrNoSource)
}

// isBadCopyAnswer reports whether one source's error means that its copy is corrupt or missing.
func isBadCopyAnswer(err error) bool {
	return errors.Is(err, checkpoint.ErrCorrupt) || errors.Is(err, swarm.ErrContentUnavailable) || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND
}

// isPermanentFetchError reports whether retrying is pointless because every source is corrupt,
// lacks the content or rejected the request.
func isPermanentFetchError(err error) bool {
	if errors.Is(err, swarm.ErrAllSourcesRejected) {
		return true
	}
	if errors.Is(err, swarm.ErrStalled) {
		return false
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok { // errors from several sources
		return !slices.ContainsFunc(joined.Unwrap(), func(e error) bool { return !isPermanentFetchError(e) })
	}
	return errors.Is(err, checkpoint.ErrCorrupt) || errors.Is(err, ErrNoSource) || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND
}

// FetchAndPinFiles fetches the files with the given sorted manifest paths of a restored part.
func (mgr *Manager) FetchAndPinFiles(ctx context.Context, holding *pb.Holding, names []string) error {
	part, err := mgr.OpenPart(holding)
	if err != nil {
		return err
	}
	defer part.Release()
	m, err := part.Manifest(ctx)
	if err != nil {
		return err
	}
	return part.Use(ctx, SelectStored(m, names), func(*checkpoint.Store) error { return mgr.Store.Pin(part.digest) })
}

// SelectStored returns the files of m with the given sorted paths.
func SelectStored(m *chunk.Manifest, names []string) chunk.FileSet {
	return m.SelectFiles(func(file int) bool {
		_, found := slices.BinarySearch(names, m.Entries[file].Path)
		return found
	})
}
