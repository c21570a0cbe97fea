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
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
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
	holding      *pb.Holding
	digest       checkpoint.Digest
	source       *chunkSource
	isDownloaded bool // the part was fetched from a store outside the cluster
	isReplica    bool // the node reports its copy to the servers
	requestedAt  time.Time
	releases     []func()
}

// newResumePart returns a part that the node does not drop until release is called.
func (mgr *Manager) newResumePart(holding *pb.Holding) (*resumePart, error) {
	d, err := checkpoint.ParseDigest(holding.GetCheckpoint().GetManifestSha256())
	if err != nil {
		return nil, newNoIntactCopyError(holding, err)
	}
	source, releaseSource := mgr.sources.acquire(holding, d)
	return &resumePart{holding: holding, digest: d, source: source, requestedAt: time.Now(), releases: []func(){releaseSource, mgr.pinDigest(d)}}, nil
}

func (p *resumePart) checkpoint() *pb.Checkpoint { return p.holding.GetCheckpoint() }
func (p *resumePart) ref() checkpoint.Ref        { return refFromProto(p.checkpoint(), p.digest) }

func (p *resumePart) release() {
	for _, release := range p.releases {
		release()
	}
}

// explainReadError classifies an error from the part's source. A timeout or a local error is the node's
// fault, and the next attempt resumes from the same step.
func (p *resumePart) explainReadError(err error) error {
	_, isDefinite := errors.AsType[*NoIntactCopyError](err)
	if err == nil || isDefinite || errors.Is(err, checkpoint.ErrNoSpace) || errors.Is(err, context.Canceled) {
		return err
	}
	c := p.checkpoint()
	return starterror.Wrap(starterror.Node, false, fmt.Errorf("cannot fetch or read the checkpoint at step %d of rank %d; "+
		"the next attempt will retry the same step: %w", c.GetStep(), c.GetRank(), err))
}

// stageResumeCheckpoint stages the task's resume checkpoint and returns the environment variables
// that describe it. tree is nil unless the checkpoint is a tree, and the caller must release it even after
// an error. The error is a NoIntactCopyError if no replica is intact.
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
	part.isReplica = true
	if c.GetTree() != nil {
		tree, dir, err := mgr.stageResumeTree(ctx, a, part)
		if err != nil {
			return nil, tree, err
		}
		env = resumeEnv(c, filepath.Join(dir, tree.merged.Primary))
		return append(env, resumeModelEnv(tree, dir)...), tree, nil
	}
	defer part.release()
	path, err := mgr.stageResumeEntry(ctx, a, part)
	if err != nil {
		return nil, nil, err
	}
	return resumeEnv(c, path), nil, nil
}

// stageResumeEntry stages a checkpoint that is a single file or directory, and returns its path.
func (mgr *Manager) stageResumeEntry(ctx context.Context, a *pb.Assignment, part *resumePart) (path string, err error) {
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return "", err
	}
	memoryDir := mgr.taskMemoryDir(a)
	err = mgr.useResumePart(ctx, part, nil, func(store *checkpoint.Store) error {
		m, err := store.Manifest(part.digest)
		if err != nil {
			return err
		}
		inTmpfs := store.InMemory && memoryDir != ""
		o := chunk.StageOptions{UID: uid, GID: gid, Access: stagingAccess(store, inTmpfs), RequestedAt: time.Now()}
		base := memoryDir
		if !inTmpfs {
			base = mgr.site.TaskDir(a.GetTask().GetId())
			o.Share = shareReadOnlyFiles(m, restoreScope(a), uid, gid)
		}
		path, err = store.StageFiles(ctx, part.digest, filepath.Join(base, resumeDirName), o)
		return err
	})
	return path, err
}

// useResumePart calls use with a store that has the given files of the part, and fetches the files first
// if necessary. If a replica does not match its digest, the next replica is tried.
func (mgr *Manager) useResumePart(ctx context.Context, part *resumePart, files chunk.FileSet, use func(*checkpoint.Store) error) error {
	if len(part.holding.GetStored().GetParts()) > 0 && !part.isDownloaded {
		release, err := mgr.fetchFromExternalStore(ctx, part.holding, part.digest)
		if err != nil {
			return err
		}
		part.isDownloaded = true
		part.releases = append(part.releases, release)
	}
	deadline := mgr.now().Add(resumeFetchTimeout)
	retry := backoff.New(minStageRetryDelay, maxResumeRetryDelay)
	for {
		err := mgr.useOrFetch(ctx, part, files, use)
		if _, definite := errors.AsType[*NoIntactCopyError](err); err == nil || definite || ctx.Err() != nil || errors.Is(err, checkpoint.ErrNoSpace) {
			return err
		}
		if mgr.now().After(deadline) {
			return part.explainReadError(err)
		}
		if err := ctxtime.Sleep(ctx, retry.Next()); err != nil {
			return err
		}
	}
}

// useOrFetch calls use, first fetching the part if the local copy is missing or corrupt.
func (mgr *Manager) useOrFetch(ctx context.Context, part *resumePart, files chunk.FileSet, use func(*checkpoint.Store) error) error {
	d, holding := part.digest, part.holding
	store := func() *checkpoint.Store {
		if held := mgr.memory.JobStore(part.checkpoint().GetJobId()); held != nil && mgr.isInMemory(part.ref()) {
			return held
		}
		return mgr.Store
	}
	var corruptErr error
	wasComplete := mgr.Store.Has(d)
	if mgr.Store.HasFiles(d, files) || mgr.isInMemory(part.ref()) {
		err := use(store())
		if !errors.Is(err, checkpoint.ErrCorrupt) {
			return err
		}
		corruptErr = fmt.Errorf("this node's copy: %w", err)
		mgr.ReportCorrupt(d, err.Error())
	}
	asksSources := mgr.memory.FindStoreWith(d) == nil
	var err error
	becomesReplica := part.isReplica && files == nil || wasComplete && corruptErr != nil
	if becomesReplica || !asksSources || len(holding.GetSources()) == 0 {
		err = mgr.fetchHolding(ctx, holding, d, false)
	} else { // the servers record no copy
		err = mgr.fetchContent(ctx, FetchRequest{Digest: d, Name: contentDisplayName(part.checkpoint()), Files: files, FallbackSources: holding.GetSources()})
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

// resumeModelEnv returns the variable with the path of the newest model of a tree that is staged in
// dir. It returns nil if the tree has no model, or several.
func resumeModelEnv(tree *stagedTree, dir string) []string {
	for _, part := range tree.parts {
		described := part.checkpoint().GetTree()
		model := cmp.Or(described.GetFinalModel(), described.GetModel())
		if model == nil {
			continue
		}
		if !filepath.IsLocal(model.Path) {
			return nil
		}
		return []string{"LLMOS_RESUME_MODEL=" + filepath.Join(dir, checkpoint.ModelLoadPath(model.Path))}
	}
	return nil
}
