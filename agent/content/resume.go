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
	"llmos/proto/ctxtime"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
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

// stageResumeCheckpoint stages the task's resume checkpoint and returns the environment variables
// that describe it. If a replica does not match its digest, the next replica is tried. The error
// is a NoIntactCopyError if no replica is intact. A timeout or a local error is the node's fault,
// and the next attempt resumes from the same step.
func (mgr *Manager) stageResumeCheckpoint(ctx context.Context, a *pb.Assignment) ([]string, error) {
	holding := a.GetResume()
	if holding == nil {
		return nil, nil
	}
	c := holding.GetCheckpoint()
	d, err := checkpoint.ParseDigest(c.GetManifestSha256())
	if err != nil {
		return nil, newNoIntactCopyError(holding, err)
	}
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return nil, err
	}
	defer mgr.pinDigest(d)()
	if len(holding.GetStored().GetParts()) > 0 {
		release, err := mgr.fetchFromExternalStore(ctx, holding, d)
		if err != nil {
			return nil, err
		}
		defer release()
	}
	memoryDir := mgr.taskMemoryDir(a)
	if memoryDir != "" {
		holding = &pb.Holding{Checkpoint: c, Sources: holding.Sources, Tier: pb.Tier_TIER_MEMORY}
	}
	stage := func() (string, error) {
		held, destDir := mgr.memory.JobStore(c.GetJobId()), filepath.Join(mgr.site.TaskDir(a.GetTask().GetId()), resumeDirName)
		switch {
		case held == nil || !mgr.isInMemory(refFromProto(c, d)):
			return mgr.Store.Stage(ctx, d, destDir, uid, gid)
		case memoryDir == "":
			return held.Store.Stage(ctx, d, destDir, uid, gid, chunk.ReadWrite)
		}
		return held.Store.Stage(ctx, d, filepath.Join(memoryDir, resumeDirName), uid, gid, chunk.Shared)
	}
	deadline := mgr.now().Add(resumeFetchTimeout)
	for wait := minStageRetryDelay; ; wait = min(2*wait, maxResumeRetryDelay) {
		path, err := mgr.stageOrFetch(ctx, holding, d, stage)
		if err == nil {
			return resumeEnv(c, path), nil
		}
		if _, definite := errors.AsType[*NoIntactCopyError](err); definite || ctx.Err() != nil || errors.Is(err, checkpoint.ErrNoSpace) {
			return nil, err
		}
		if mgr.now().After(deadline) {
			return nil, starterror.Wrap(starterror.Node, false, fmt.Errorf("cannot fetch or read the checkpoint at step %d of rank %d; "+
				"the next attempt will retry the same step: %w", c.GetStep(), c.GetRank(), err))
		}
		if err := ctxtime.Sleep(ctx, wait); err != nil {
			return nil, err
		}
	}
}

// stageOrFetch calls stage, first fetching the checkpoint if the local copy is missing or corrupt.
func (mgr *Manager) stageOrFetch(ctx context.Context, holding *pb.Holding, d checkpoint.Digest, stage func() (string, error)) (string, error) {
	var corruptErr error
	if mgr.Store.Has(d) || mgr.isInMemory(refFromProto(holding.GetCheckpoint(), d)) {
		path, err := stage()
		if !errors.Is(err, checkpoint.ErrCorrupt) {
			return path, err
		}
		corruptErr = fmt.Errorf("this node's copy: %w", err)
		mgr.ReportCorrupt(d, err.Error())
	}
	asksSources := mgr.memory.FindStoreWith(d) == nil
	switch err := mgr.fetchHolding(ctx, holding, d, false); {
	case err == nil:
		return stage()
	case asksSources && provesNoIntactCopy(err):
		return "", newNoIntactCopyError(holding, errors.Join(corruptErr, err))
	default:
		return "", errors.Join(corruptErr, err)
	}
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
