package restore

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"strconv"
	"sync"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	pb "llmos/proto/llmos/v1"
)

// StageTaskContent stages a task's inputs, resume checkpoint and weights, and updates spec to
// refer to them.
func (rs *Restorer) StageTaskContent(ctx context.Context, a *pb.Assignment, spec *exec.Spec) error {
	if err := rs.setUpMemoryDir(a, spec); err != nil {
		return starterror.Wrap(starterror.Node, false, err)
	}
	var inputs string
	var failed error
	var staging sync.WaitGroup
	staging.Go(func() { inputs, failed = rs.manager.StageInputs(ctx, a, spec) })
	resume, tree, err := rs.stageResumeCheckpoint(ctx, a)
	if tree != nil {
		defer tree.release()
	}
	staging.Wait()
	if err = errors.Join(err, failed); err == nil {
		err = rs.manager.InstallProject(ctx, a, inputs, spec)
	}
	if err == nil {
		err = rs.manager.StageStartWeights(ctx, a, inputs, spec)
	}
	if errors.Is(err, checkpoint.ErrNoSpace) {
		return starterror.Wrap(starterror.Node, false, err)
	} else if err != nil {
		return err
	}
	switch {
	case taskdir.RecordsTree(a), tree != nil && a.GetSpareOf() == "" && a.GetCheckpoint() != nil:
		err = rs.prepareTreeDir(ctx, a, tree, spec)
	case tree != nil:
		err = rs.mountOnDemandFiles(a, tree, nil, spec)
	default:
		rs.prepareCheckpointDir(ctx, a)
	}
	if err != nil {
		return err
	}
	spec.Env = append(spec.Env, resume...)
	// A container sees only the parts of the task directory that spec lists.
	if len(resume) > 0 {
		spec.OwnedPaths = append(spec.OwnedPaths, rs.manager.Task(a).ResumeDir())
	}
	if inputs != "" {
		rs.manager.Site().ConfigureInputs(a, inputs, spec)
	}
	return nil
}

// stageResumeCheckpoint stages the task's resume checkpoint and returns the environment variables
// that describe it. tree is nil unless the checkpoint is a tree, and the caller must release it even after
// an error. The error is a NoIntactCopyError if no replica is intact.
func (rs *Restorer) stageResumeCheckpoint(ctx context.Context, a *pb.Assignment) (env []string, tree *stagedTree, err error) {
	holding := a.GetResume()
	if holding == nil {
		return nil, nil, nil
	}
	c, memoryDir := holding.GetCheckpoint(), rs.manager.Task(a).MemoryDir()
	if memoryDir != "" {
		holding = &pb.Holding{Checkpoint: c, Sources: holding.Sources, Stored: holding.Stored, Tier: pb.Tier_TIER_MEMORY}
	}
	part, err := rs.manager.OpenPart(holding)
	if err != nil {
		return nil, nil, err
	}
	part.IsReplica = true
	if c.GetTree() != nil {
		tree, dir, err := rs.stageResumeTree(ctx, a, part)
		if err != nil {
			return nil, tree, err
		}
		env = resumeEnv(c, filepath.Join(dir, tree.merged.Primary))
		return append(env, resumeModelEnv(tree, dir)...), tree, nil
	}
	defer part.Release()
	path, err := rs.stageResumeEntry(ctx, a, part)
	if err != nil {
		return nil, nil, err
	}
	return resumeEnv(c, path), nil, nil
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
		described := part.Checkpoint().GetTree()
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
