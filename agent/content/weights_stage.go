package content

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"llmos/agent/exec"
	"llmos/agent/weights"
	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file stages the weights of a service's replica.

// StageStartWeights stages the version with which a task starts. The task's inputs must be in
// inputsDir.
func (mgr *Manager) StageStartWeights(ctx context.Context, a *pb.Assignment, inputsDir string, spec *exec.Spec) error {
	held := a.GetWeights().GetTarget()
	if held == nil {
		return nil
	}
	dir, serial := weights.DirOf(mgr.site.TaskDir(a.GetTask().GetId())), held.Version.Serial
	if err := dir.Create(); err != nil {
		return err
	}
	remember := func(model fs.FS) error {
		shapes, err := weights.ReadShapes(model)
		if err != nil {
			return fmt.Errorf("version %d of the weights is invalid: %w", held.Version.Number, err)
		}
		return dir.SaveShapes(shapes)
	}
	var err error
	if in := initialWeights(a); bytes.Equal(in.GetContent().GetCheckpoint().GetManifestSha256(), held.Version.Content.ManifestSha256) {
		staged := filepath.Join(inputsDir, filepath.FromSlash(in.Path))
		err = os.Symlink(staged, dir.Version(serial))
		if err == nil {
			err = checkModel(filepath.Join(cmp.Or(spec.Inputs.Copies[in.Path], inputsDir), in.Path), remember)
		}
	} else {
		err = mgr.stageWeights(ctx, a, held, false, remember)
	}
	if err != nil {
		return err
	}
	spec.Env = append(spec.Env, taskconventions.EnvWeights+"="+dir.Current(), taskconventions.EnvWeightsVersion+"="+strconv.FormatInt(held.Version.Number, 10))
	if reload := inference.ReloadFor(a.Service); reload != nil && a.Service.Weights.GetUpdate() != pb.WeightsUpdate_WEIGHTS_UPDATE_RESTART {
		spec.Env = append(spec.Env, reload.Env...)
	}
	spec.WeightsDir = string(dir)
	if err := dir.Select(serial); err != nil {
		return err
	}
	return dir.SaveState(weights.State{Loaded: serial})
}

// initialWeights returns the input that the field weights.initial names, or nil.
func initialWeights(a *pb.Assignment) *pb.AssignedInput {
	if i := slices.IndexFunc(a.GetInputs(), func(in *pb.AssignedInput) bool { return in.Path == a.Service.GetWeights().GetInitial() }); i >= 0 {
		return a.Inputs[i]
	}
	return nil
}

// stageWeights builds a version where the task cannot modify it, calls check, and moves the version into place.
func (mgr *Manager) stageWeights(ctx context.Context, a *pb.Assignment, held *pb.HeldWeights, isUpdate bool, check func(fs.FS) error) error {
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return err
	}
	dir := weights.DirOf(mgr.site.TaskDir(a.GetTask().GetId()))
	work := filepath.Join(dir.Private(), "staging")
	if err := os.RemoveAll(work); err != nil {
		return err
	}
	if err := os.Mkdir(work, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(work)
	in := &pb.AssignedInput{Path: "version", Name: fmt.Sprintf("version %d of the weights", held.Version.Number), Content: held.Content}
	staging := inputStaging{dir: work, uid: uid, gid: gid, scope: ownerScope(a), series: weightsSeries(a, held), isUpdate: isUpdate}
	if err := mgr.stageInputWithRetry(ctx, in, staging); err != nil {
		return err
	}
	staged, final := filepath.Join(work, in.Path), dir.Version(held.Version.Serial)
	if err := mgr.addMissingModelFiles(ctx, initialWeights(a), staged, uid, gid); err != nil {
		return fmt.Errorf("cannot add the files of the initial weights: %w", err)
	}
	if err := checkModel(staged, check); err != nil {
		return err
	}
	if err := os.Chmod(staged, 0o700); err != nil {
		return err
	}
	if err := os.RemoveAll(final); err != nil {
		return err
	}
	return os.Rename(staged, final)
}

// checkModel calls check with the files in dir. A link in the user's files cannot lead out of dir.
func checkModel(dir string, check func(fs.FS) error) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return check(root.FS())
}

// addMissingModelFiles adds the configuration and tokenizer files of initial that dir lacks. initial can be nil.
func (mgr *Manager) addMissingModelFiles(ctx context.Context, initial *pb.AssignedInput, dir string, uid, gid int) error {
	if initial == nil {
		return nil
	}
	isMissing := func(file string) bool {
		name := path.Base(file)
		_, err := os.Lstat(filepath.Join(dir, name))
		return err != nil && file == name && slices.Contains(modelFileSuffixes, path.Ext(name)) && !strings.HasSuffix(name, ".index.json")
	}
	return mgr.ReadStored(ctx, initial.Name, initial.Content, func(c *chunk.Content) error {
		tree, err := dirtree.Read(c)
		if err != nil || !tree.IsDir() {
			return err
		}
		tree.FollowFileLinks()
		tree = tree.Select(func(e *dirtree.Entry) bool { return e.Mode.IsRegular() && isMissing(e.Path) })
		return tree.Extract(ctx, dir, dirtree.ExtractOptions{Owner: dirtree.OwnerOrNil(uid, gid)})
	})
}
