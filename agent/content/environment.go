package content

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/envbuild"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file gives a task its built environment, and gives a build job the directory in which it builds
// one. See agent/envbuild/DESIGN.md.

// sharesEnvironment reports whether a task gets the input as an overlay on the node's shared copy.
func (mgr *Manager) sharesEnvironment(in *pb.AssignedInput) bool {
	return in.GetUse() == pb.InputUse_INPUT_USE_ENVIRONMENT && in.GetParts() <= 1 && mgr.site.CanMountWorkdir && mgr.copies.canOverlay()
}

// installEnvironment connects the environment in to a task. The task's other inputs are in inputsDir.
func (mgr *Manager) installEnvironment(ctx context.Context, a *pb.Assignment, in *pb.AssignedInput, inputsDir string, spec *exec.Spec) error {
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return err
	}
	own := filepath.Join(inputsDir, filepath.FromSlash(in.GetPath()))
	t := envbuild.Task{Base: own, Writable: own, Workdir: cmp.Or(mgr.site.StableWorkdir(a), mgr.site.Workdir(a)), Owner: envbuild.Owner{UID: uid, GID: gid}}
	for _, other := range a.GetInputs() {
		if staged := filepath.Join(inputsDir, filepath.FromSlash(other.GetPath())); other.GetUse() == pb.InputUse_INPUT_USE_CODE {
			t.Code = staged
		} else if other.GetPath() == taskconventions.WorkspaceInput {
			t.Workspace = staged
		}
	}
	root := taskconventions.EnvironmentRoot
	switch {
	case mgr.sharesEnvironment(in):
		spec.Environment, err = mgr.prepareOverlay(ctx, in, exec.EnvironmentLayersDir(mgr.site.TaskDir(a.GetTask().GetId())), t.Owner)
		t.Base, t.Writable = spec.Environment.Base, spec.Environment.Dir
	case mgr.site.CanMountWorkdir:
		spec.Environment, err = exec.EnvironmentMount{Dir: own}, envbuild.Relocate(own, root, t.Owner)
	default:
		root, err = own, envbuild.Relocate(own, own, t.Owner)
	}
	if err != nil {
		return err
	}
	spec.Env = envbuild.Activate(spec.Env, t.Base, root)
	if err := envbuild.Connect(t); err != nil || !taskdir.IsInteractive(a) {
		return err
	}
	return envbuild.TrackChanges(mgr.site.TaskDir(a.GetTask().GetId()), t, root)
}

// prepareOverlay creates the layers of a task's overlay in dir, and unpacks the environment if the node
// has no copy for that owner.
func (mgr *Manager) prepareOverlay(ctx context.Context, in *pb.AssignedInput, dir string, owner envbuild.Owner) (m exec.EnvironmentMount, err error) {
	d, err := checkpoint.ParseDigest(in.GetContent().GetCheckpoint().GetManifestSha256())
	if err != nil {
		return m, err
	}
	if m.Dir, m.Work, err = createLayers(dir, owner.UID, owner.GID); err != nil {
		return m, err
	}
	unpack := func(root string) (copyRecord, error) {
		record := copyRecord{Sources: []*copySource{{Digest: d}}, Bytes: in.GetContent().GetCheckpoint().GetSizeBytes()}
		parent := filepath.Dir(root)
		if err := mgr.stageInputWithRetry(ctx, in, inputStaging{dir: parent, uid: owner.UID, gid: owner.GID}); err != nil {
			return record, err
		}
		if err := os.Rename(filepath.Join(parent, filepath.FromSlash(in.GetPath())), root); err != nil {
			return record, err
		}
		return record, envbuild.Relocate(root, taskconventions.EnvironmentRoot, owner)
	}
	m.Base, err = mgr.copies.acquire(ctx, fmt.Sprintf("%x-%d.%d", d[:], owner.UID, owner.GID), dir, unpack)
	return m, err
}

// createLayers creates the directories of a task's overlay in the new directory dir. The task may change the upper layer only
// through the overlay, so dir stays private.
func createLayers(dir string, uid, gid int) (upper, work string, err error) {
	upper = filepath.Join(dir, "upper")
	work = filepath.Join(dir, "work")
	err = errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700), os.Mkdir(work, 0o700), os.Mkdir(upper, 0o755), os.Lchown(upper, uid, gid))
	return upper, work, err
}

// prepareBuild makes the output directory of a build job available at the environments' fixed path.
func (mgr *Manager) prepareBuild(a *pb.Assignment, spec *exec.Spec) error {
	isEnvironment := func(out *pb.OutputSpec) bool { return out.GetPath() == taskconventions.EnvironmentDir }
	if !slices.ContainsFunc(a.GetOutputs(), isEnvironment) || !mgr.site.CanMountWorkdir || spec.Environment.Dir != "" ||
		a.GetRole().GetWorkdir() != "" || taskenv.RunsInContainer(a) || mgr.site.CanParkProcesses(a) {
		return nil
	}
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return err
	}
	home := exec.HomeDir(mgr.site.TaskDir(a.GetTask().GetId()))
	spec.Environment.Dir = filepath.Join(home, taskconventions.EnvironmentDir)
	// Uploaded code could have a link with this name.
	if err := os.MkdirAll(home, 0o700); err != nil {
		return err
	}
	if err := os.RemoveAll(spec.Environment.Dir); err != nil {
		return err
	}
	if err := os.Mkdir(spec.Environment.Dir, 0o755); err != nil {
		return err
	}
	return os.Lchown(spec.Environment.Dir, uid, gid)
}
