package content

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/exec/starterror"
	"llmos/proto/backoff"
	"llmos/proto/ctxtime"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/swarm"
)

const (
	resumeDirName = "resume" // subdirectory of the task directory for the resume checkpoint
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

// resumePart is content that a task needs to resume.
type resumePart struct {
	holding     *pb.Holding
	digest      checkpoint.Digest
	isReplica   bool // the node reports its copy to the servers
	requestedAt time.Time
	releases    []func()
}

// newResumePart returns a part that the node does not drop until release is called.
func (mgr *Manager) newResumePart(holding *pb.Holding) (*resumePart, error) {
	d, err := checkpoint.ParseDigest(holding.GetCheckpoint().GetManifestSha256())
	if err != nil {
		return nil, newNoIntactCopyError(holding, err)
	}
	return &resumePart{holding: holding, digest: d, requestedAt: time.Now(), releases: []func(){mgr.pinDigest(d)}}, nil
}

func (p *resumePart) checkpoint() *pb.Checkpoint { return p.holding.GetCheckpoint() }
func (p *resumePart) ref() checkpoint.Ref        { return refFromProto(p.checkpoint(), p.digest) }

func (p *resumePart) release() {
	for _, release := range p.releases {
		release()
	}
}

// stageResumeCheckpoint stages the task's resume checkpoint and returns the environment variables
// that describe it. tree is nil unless the checkpoint is a tree. The error is a NoIntactCopyError if
// no replica is intact.
func (mgr *Manager) stageResumeCheckpoint(ctx context.Context, a *pb.Assignment) (env []string, tree *stagedTree, err error) {
	holding := a.GetResume()
	if holding == nil {
		return nil, nil, nil
	}
	c, memoryDir := holding.GetCheckpoint(), mgr.taskMemoryDir(a)
	if memoryDir != "" {
		holding = &pb.Holding{Checkpoint: c, Sources: holding.Sources, Stored: holding.Stored, Tier: pb.Tier_TIER_MEMORY}
	}
	part, err := mgr.newResumePart(holding)
	if err != nil {
		return nil, nil, err
	}
	defer part.release()
	part.isReplica = true
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return nil, nil, err
	}
	var path string
	if c.GetTree() != nil {
		if tree, path, err = mgr.stageResumeTree(ctx, a, part); err == nil {
			path = filepath.Join(path, tree.merged.Primary)
		}
	} else {
		err = mgr.useResumePart(ctx, part, func(store *checkpoint.Store) (err error) {
			base, inTmpfs := mgr.site.TaskDir(a.GetTask().GetId()), store.InMemory && memoryDir != ""
			if inTmpfs {
				base = memoryDir
			}
			path, err = store.Store.Stage(ctx, part.digest, filepath.Join(base, resumeDirName), uid, gid, stagingAccess(store, inTmpfs))
			return err
		})
	}
	if err != nil {
		return nil, nil, err
	}
	return resumeEnv(c, path), tree, nil
}

// useResumePart calls use with a store that has the part, and fetches the part first if necessary. If
// a replica does not match its digest, the next replica is tried. A timeout or a local error is the
// node's fault, and the next attempt resumes from the same step.
func (mgr *Manager) useResumePart(ctx context.Context, part *resumePart, use func(*checkpoint.Store) error) error {
	c := part.checkpoint()
	if len(part.holding.GetStored().GetParts()) > 0 && len(part.releases) == 1 {
		release, err := mgr.fetchFromExternalStore(ctx, part.holding, part.digest)
		if err != nil {
			return err
		}
		part.releases = append(part.releases, release)
	}
	deadline := mgr.now().Add(resumeFetchTimeout)
	retry := backoff.New(minStageRetryDelay, maxResumeRetryDelay)
	for {
		err := mgr.useOrFetch(ctx, part, use)
		if _, definite := errors.AsType[*NoIntactCopyError](err); err == nil || definite || ctx.Err() != nil || errors.Is(err, checkpoint.ErrNoSpace) {
			return err
		}
		if mgr.now().After(deadline) {
			return starterror.Wrap(starterror.Node, false, fmt.Errorf("cannot fetch or read the checkpoint at step %d of rank %d; "+
				"the next attempt will retry the same step: %w", c.GetStep(), c.GetRank(), err))
		}
		if err := ctxtime.Sleep(ctx, retry.Next()); err != nil {
			return err
		}
	}
}

// useOrFetch calls use, first fetching the part if the local copy is missing or corrupt.
func (mgr *Manager) useOrFetch(ctx context.Context, part *resumePart, use func(*checkpoint.Store) error) error {
	d, holding := part.digest, part.holding
	store := func() *checkpoint.Store {
		if held := mgr.memory.JobStore(part.checkpoint().GetJobId()); held != nil && mgr.isInMemory(part.ref()) {
			return held
		}
		return mgr.Store
	}
	var corruptErr error
	if mgr.Store.Has(d) || mgr.isInMemory(part.ref()) {
		err := use(store())
		if !errors.Is(err, checkpoint.ErrCorrupt) {
			return err
		}
		corruptErr = fmt.Errorf("this node's copy: %w", err)
		mgr.ReportCorrupt(d, err.Error())
	}
	asksSources := mgr.memory.FindStoreWith(d) == nil
	var err error
	if part.isReplica || !asksSources || corruptErr != nil || len(holding.GetSources()) == 0 {
		err = mgr.fetchHolding(ctx, holding, d, false)
	} else { // every node needs every part, and the servers need not record all those copies
		err = mgr.fetchContent(ctx, FetchRequest{Digest: d, Name: contentDisplayName(part.checkpoint()), FallbackSources: holding.GetSources()})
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
	return errors.Is(err, errNoSource)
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
	return errors.Is(err, checkpoint.ErrCorrupt) || errors.Is(err, errNoSource) || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND
}

// resumeEnv returns the environment variables that describe the resume checkpoint to a task.
func resumeEnv(c *pb.Checkpoint, path string) []string {
	return []string{"LLMOS_RESUME=" + path, "LLMOS_RESUME_STEP=" + strconv.FormatInt(c.GetStep(), 10),
		"LLMOS_RESUME_RANK=" + strconv.Itoa(int(c.GetRank())), "LLMOS_RESUME_WORLD_SIZE=" + strconv.Itoa(int(cmp.Or(c.GetTrainingTasks(), c.GetWorldSize())))}
}
