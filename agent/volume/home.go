package volume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/agent/envbuild"
	"llmos/agent/exec"
	"llmos/agent/recordfile"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/atomicfile"
	"llmos/proto/util/removeall"
)

// This file installs a job's code and environment in the volume that is the job's home directory. Both
// are installed once, and belong to the user from then on.

// The entries of a volume's root that tasks cannot replace.
const (
	environmentDir = "env"
	installedFile  = taskconventions.VolumeInstalledFile // has an envbuild.Location
)

const maxLocationBytes = 64 << 10

func isProjectInput(in *pb.AssignedInput) bool {
	return in.GetUse() != pb.InputUse_INPUT_USE_UNSPECIFIED || in.GetPath() == taskconventions.WorkspaceInput
}

// PrepareHome completes the home directory of a task whose volumes are open, and activates its environment
// in spec. It returns the assignment with the inputs that remain to be staged.
func (m *Manager) PrepareHome(ctx context.Context, a *pb.Assignment, spec *exec.Spec) (*pb.Assignment, error) {
	if taskenv.ProjectInVolume(a) == "" {
		return a, nil
	}
	uid, gid, err := m.site.OwnerIDs(a)
	if err != nil {
		return nil, err
	}
	v := spec.Volumes[0]
	h := home{Manager: m, root: v.Root, project: filepath.Join(v.Dir(), taskenv.ProjectInVolume(a)), owner: envbuild.Owner{UID: uid,
		GID: gid}}
	h.environmentPath = filepath.Join(v.Root, environmentDir)
	if m.site.CanMountWorkdir {
		h.environmentPath = taskconventions.EnvironmentRoot
	}
	if err := mkdirFor(h.project, 0o755, uid, gid); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	if _, err := os.Lstat(filepath.Join(v.Root, installedFile)); errors.Is(err, fs.ErrNotExist) {
		if err := h.install(ctx, a, spec.Workdir); err != nil {
			return nil, fmt.Errorf("cannot install the project in volume %s: %w", v.Name, err)
		}
	}
	environment := filepath.Join(v.Root, environmentDir)
	if _, err := os.Lstat(environment); err == nil && !taskenv.RunsInContainer(a) {
		if err := h.moveEnvironment(spec.Workdir); err != nil {
			return nil, fmt.Errorf("cannot prepare the environment in volume %s: %w", v.Name, err)
		}
		spec.Env = envbuild.Activate(spec.Env, environment, h.environmentPath)
		spec.VisiblePaths = append(spec.VisiblePaths, environment)
		if m.site.CanMountWorkdir {
			spec.Environment = exec.EnvironmentMount{Dir: environment}
		}
	}
	rest := proto.CloneOf(a)
	rest.Inputs = slices.DeleteFunc(rest.Inputs, isProjectInput)
	return rest, nil
}

// writeWorkspaceSpec keeps the settings of a workspace with its files, for a cluster whose backup lacks them.
func writeWorkspaceSpec(root string, spec *pb.JobSpec) error {
	// Only the first job has the labels of its commit. Without them, reopening a workspace changes no file.
	spec = proto.CloneOf(spec)
	delete(spec.Labels, taskconventions.GitCommitLabel)
	delete(spec.Labels, taskconventions.GitDirtyLabel)
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(spec)
	if err != nil {
		return err
	}
	path := filepath.Join(root, taskconventions.VolumeWorkspaceFile)
	if info, err := os.Lstat(path); err == nil && info.Mode().IsRegular() && info.Size() == int64(len(data)) {
		if old, _ := os.ReadFile(path); bytes.Equal(old, data) {
			return nil
		}
	}
	return atomicfile.Write(path, data, 0o600)
}

type home struct {
	*Manager
	root            string
	project         string // host path
	environmentPath string // as the task sees it
	owner           envbuild.Owner
}

// install copies the task's code and environment into the volume. A later task completes an interrupted
// installation. workdir is the project's path in the task.
func (h home) install(ctx context.Context, a *pb.Assignment, workdir string) error {
	d := &directory{path: filepath.Dir(h.root)}
	scratch, err := d.newScratchDir(scratchDir)
	if err != nil {
		return err
	}
	defer func() { _ = removeall.Writable(scratch) }()
	t := envbuild.Task{Workdir: workdir, Owner: h.owner}
	for _, in := range a.GetInputs() {
		if !isProjectInput(in) {
			continue
		}
		if err := h.content.StageWritableCopy(ctx, in, scratch, h.owner.UID, h.owner.GID); err != nil {
			return err
		}
		staged := filepath.Join(scratch, filepath.FromSlash(in.GetPath()))
		switch in.GetUse() {
		case pb.InputUse_INPUT_USE_CODE:
			t.Code = staged
		case pb.InputUse_INPUT_USE_ENVIRONMENT:
			t.Base = staged
			t.Writable = staged
		default:
			t.Workspace = staged
		}
	}
	if t.Base != "" {
		if err := h.installEnvironment(t); err != nil {
			return err
		}
	}
	if t.Code != "" {
		if err := h.installCode(t.Code); err != nil {
			return err
		}
	}
	if err := d.sync(); err != nil {
		return err
	}
	return recordfile.WriteJSON(filepath.Join(h.root, installedFile), envbuild.Location{Root: h.environmentPath, Workdir: workdir})
}

// moveEnvironment adjusts the environment if the previous task has seen it at another path.
func (h home) moveEnvironment(workdir string) error {
	record := filepath.Join(h.root, installedFile)
	var earlier envbuild.Location
	if info, err := os.Lstat(record); err != nil || !info.Mode().IsRegular() || info.Size() > maxLocationBytes {
		return fmt.Errorf("%s is not a small regular file", installedFile)
	}
	if err := recordfile.ReadJSON(record, &earlier); err != nil {
		return err
	}
	current := envbuild.Location{Root: h.environmentPath, Workdir: workdir}
	if earlier == current {
		return nil
	}
	if err := envbuild.Move(filepath.Join(h.root, environmentDir), earlier, current, h.owner); err != nil {
		return err
	}
	return recordfile.WriteJSON(record, current)
}

func (h home) installEnvironment(t envbuild.Task) error {
	if err := envbuild.Relocate(t.Base, h.environmentPath, h.owner); err != nil {
		return err
	}
	if err := envbuild.Connect(t); err != nil {
		return err
	}
	final := filepath.Join(h.root, environmentDir)
	if err := removeall.Writable(final); err != nil {
		return err
	}
	return os.Rename(t.Base, final)
}

// installCode moves the staged entries into the project's directory. An existing entry takes precedence.
func (h home) installCode(staged string) error {
	if info, err := os.Lstat(h.project); err != nil || !info.IsDir() {
		return fmt.Errorf("%s is not a directory", filepath.Base(h.project))
	}
	return moveMissingEntries(staged, h.project)
}

// moveMissingEntries moves the entries below from that do not exist below to. It follows no links.
func moveMissingEntries(from, to string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		source := filepath.Join(from, e.Name())
		target := filepath.Join(to, e.Name())
		existing, err := os.Lstat(target)
		switch {
		case err != nil:
			err = os.Rename(source, target)
		case existing.IsDir() && e.IsDir():
			err = moveMissingEntries(source, target)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
