package restore

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/exec/container"
	"llmos/agent/exec/starterror"
	"llmos/agent/ondemand"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/savetree"
)

// This file gives a task the restored files that the node fetches only when the task reads them. See
// "On-demand files" in DESIGN.md.

const (
	mountProbeDirName = "mount-probe"
	// overlayTempDirName replaces TMPDIR, because a file can be renamed only within one mount.
	overlayTempDirName = ".llmos-tmp"
)

// RestoreSupport reports how the node restores the checkpoint files of other ranks. The servers keep
// a restored step only for a node that reads on demand. A node that can no longer mount therefore still
// reports that support while one of its tasks has a mount.
func (rs *Restorer) RestoreSupport() pb.RestoreSupport {
	if rs.canMount.Load() || rs.hasMountedTask() {
		return pb.RestoreSupport_RESTORE_SUPPORT_ON_DEMAND
	}
	return pb.RestoreSupport_RESTORE_SUPPORT_COPY
}

func (rs *Restorer) hasMountedTask() bool {
	tasksDir := rs.manager.Site().TasksDir
	entries, _ := os.ReadDir(tasksDir) // a node without that directory has no tasks
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		_, err := os.Lstat(exec.RestoreDir(filepath.Join(tasksDir, e.Name())))
		return err == nil
	})
}

func (rs *Restorer) probeMount(dir string) {
	err := ondemand.Probe(filepath.Join(dir, mountProbeDirName))
	if err != nil {
		rs.manager.Log().Info("the node cannot fetch restored checkpoint files on demand, so it copies them before a task starts", "reason", err)
	}
	rs.canMount.Store(err == nil)
}

// canMountFor reports whether a task can have on-demand files. Parked processes would keep the mount
// after their task has ended.
func (rs *Restorer) canMountFor(a *pb.Assignment) bool {
	if !rs.canMount.Load() || rs.manager.Site().CanParkProcesses(a) {
		return false
	}
	return !taskenv.RunsInContainer(a) || a.ImageContent != nil || container.RuntimeSeesOwnMounts(rs.manager.Site().RuntimeSocket)
}

// mountOnDemandFiles adds the tree's on-demand files to the resume directory. If d is not nil, the files
// also appear in that private checkpoint directory, and the caller must open the directory again.
func (rs *Restorer) mountOnDemandFiles(a *pb.Assignment, tree *stagedTree, d *taskdir.CheckpointDir, taskSpec *exec.Spec) error {
	if len(tree.onDemand) == 0 {
		return nil
	}
	uid, gid, err := rs.manager.Site().OwnerIDs(a)
	if err != nil {
		return err
	}
	spec := &ondemand.Spec{UID: max(uid, 0), GID: max(gid, 0), Layers: []ondemand.Layer{{Name: taskdir.ResumeDirName}}}
	tree.forEachFile(func(_ *savetree.Entry, f savetree.File) {
		if tree.onDemand[f.Path] {
			file := ondemand.File{Path: f.Path, Mode: f.Mode, Size: f.Size, Modified: f.Modified, Stored: f.Stored}
			file.Part = tree.parts[f.Part].Digest()
			spec.Files = append(spec.Files, file)
		}
	})
	if d != nil {
		layer, err := homeLayer(d)
		if err != nil {
			return restoreError(a, err)
		}
		spec.Layers = append(spec.Layers, layer)
		if err := moveTempDirIntoHome(d, taskSpec); err != nil {
			return restoreError(a, err)
		}
	}
	mount := rs.manager.Task(a).Mount()
	if err := mount.Create(spec); err != nil {
		rs.canMount.Store(false)
		rs.manager.Log().Warn("failed to mount restored checkpoint files; the node copies such files until the agent restarts", "error", err)
		return starterror.Wrap(starterror.Node, false, fmt.Errorf("cannot mount the restored checkpoint files: %w", err))
	}
	return nil
}

// homeLayer returns the layer of a checkpoint directory, whose path can contain a link of the job's code.
func homeLayer(d *taskdir.CheckpointDir) (ondemand.Layer, error) {
	home, _, err := d.Root.Resolve(".")
	if err != nil {
		return ondemand.Layer{}, err
	}
	dir, _, err := d.Root.Resolve(d.Path)
	if err != nil {
		return ondemand.Layer{}, err
	}
	prefix, err := filepath.Rel(home, dir)
	return ondemand.Layer{Name: filepath.Base(d.Root.Name()), Prefix: prefix}, err
}

// moveTempDirIntoHome keeps TMPDIR in the mount of the working directory, if it was there without an overlay.
func moveTempDirIntoHome(d *taskdir.CheckpointDir, spec *exec.Spec) error {
	at := slices.Index(spec.Env, "TMPDIR="+exec.TempDir(exec.StableTaskDir))
	if at < 0 || spec.AttemptTempDir != "" {
		return nil
	}
	spec.Env[at] = "TMPDIR=" + path.Join(exec.StableWorkdir, overlayTempDirName)
	return d.Root.MkdirAll(overlayTempDirName, 0o700)
}
