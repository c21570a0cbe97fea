package content

import (
	"context"
	"errors"
	"sync"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	pb "llmos/proto/llmos/v1"
)

// StageTaskContent stages a task's inputs, resume checkpoint and weights, and updates spec to
// refer to them.
func (mgr *Manager) StageTaskContent(ctx context.Context, a *pb.Assignment, spec *exec.Spec) error {
	if err := mgr.setUpMemoryDir(a, spec); err != nil {
		return starterror.Wrap(starterror.Node, false, err)
	}
	var inputs string
	var failed error
	var staging sync.WaitGroup
	staging.Go(func() { inputs, failed = mgr.stageInputs(ctx, a, spec) })
	resume, tree, err := mgr.stageResumeCheckpoint(ctx, a)
	if tree != nil {
		defer tree.release()
	}
	staging.Wait()
	if err = errors.Join(err, failed); err == nil {
		err = mgr.installProject(ctx, a, inputs, spec)
	}
	if err == nil {
		err = mgr.stageStartWeights(ctx, a, inputs, spec)
	}
	if errors.Is(err, checkpoint.ErrNoSpace) {
		return starterror.Wrap(starterror.Node, false, err)
	} else if err != nil {
		return err
	}
	switch {
	case recordsTree(a), tree != nil && a.GetSpareOf() == "" && a.GetCheckpoint() != nil:
		err = mgr.prepareTreeDir(ctx, a, tree, spec)
	case tree != nil:
		err = mgr.mountOnDemandFiles(a, tree, nil, spec)
	default:
		mgr.prepareCheckpointDir(ctx, a)
	}
	if err != nil {
		return err
	}
	spec.Env = append(spec.Env, resume...)
	// A container sees only the parts of the task directory that spec lists.
	if len(resume) > 0 {
		spec.OwnedPaths = append(spec.OwnedPaths, mgr.resumeDir(a))
	}
	if inputs != "" {
		spec.Env = append(spec.Env, "LLMOS_INPUTS="+inputs)
		spec.OwnedPaths, spec.InputsDir = append(spec.OwnedPaths, inputs), inputs
	}
	return nil
}
