package content

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"llmos/agent/checkpoint"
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
	mountProbeDirName  = "mount-probe"
	mountCheckInterval = time.Second
	// overlayTempDirName replaces TMPDIR, because a file can be renamed only within one mount.
	overlayTempDirName = ".llmos-tmp"
)

// RestoreSupport reports how the node restores the checkpoint files of other ranks.
func (mgr *Manager) RestoreSupport() pb.RestoreSupport {
	if mgr.canMount.Load() {
		return pb.RestoreSupport_RESTORE_SUPPORT_ON_DEMAND
	}
	return pb.RestoreSupport_RESTORE_SUPPORT_COPY
}

func (mgr *Manager) probeMount() {
	err := ondemand.Probe(filepath.Join(mgr.dir, mountProbeDirName))
	if err != nil {
		mgr.log.Info("the node cannot fetch restored checkpoint files on demand, so it copies them before a task starts", "reason", err)
	}
	mgr.canMount.Store(err == nil)
}

// canMountFor reports whether a task can have on-demand files. Parked processes would keep the mount
// after their task has ended.
func (mgr *Manager) canMountFor(a *pb.Assignment) bool {
	if !mgr.canMount.Load() || mgr.site.CanParkProcesses(a) {
		return false
	}
	return !taskenv.RunsInContainer(a) || container.RuntimeSeesOwnMounts(mgr.site.RuntimeSocket)
}

func (mgr *Manager) mountOf(taskID string) ondemand.Mount {
	return ondemand.Mount{TaskDir: mgr.site.TaskDir(taskID)}
}

// mountOnDemandFiles adds the tree's on-demand files to the resume directory. If d is not nil, the files
// also appear in that private checkpoint directory, and the caller must open the directory again.
func (mgr *Manager) mountOnDemandFiles(a *pb.Assignment, tree *stagedTree, d *checkpointDir, taskSpec *exec.Spec) error {
	if len(tree.onDemand) == 0 {
		return nil
	}
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return err
	}
	spec := &ondemand.Spec{UID: max(uid, 0), GID: max(gid, 0), Layers: []ondemand.Layer{{Name: resumeDirName}}}
	tree.forEachFile(func(_ *savetree.Entry, f savetree.File) {
		if tree.onDemand[f.Path] {
			spec.Files = append(spec.Files, ondemand.File{Path: f.Path, Mode: f.Mode, Size: f.Size, Modified: f.Modified, Part: tree.parts[f.Part].digest, Stored: f.Stored})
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
	mount := mgr.mountOf(a.GetTask().GetId())
	if err := mount.Create(spec); err != nil {
		mgr.canMount.Store(false)
		mgr.log.Warn("failed to mount restored checkpoint files; the node copies such files until the agent restarts", "error", err)
		return starterror.Wrap(starterror.Node, false, fmt.Errorf("cannot mount the restored checkpoint files: %w", err))
	}
	return nil
}

// homeLayer returns the layer of a checkpoint directory, whose path can contain a link of the job's code.
func homeLayer(d *checkpointDir) (ondemand.Layer, error) {
	home, _, err := d.root.Resolve(".")
	if err != nil {
		return ondemand.Layer{}, err
	}
	dir, _, err := d.root.Resolve(d.dir)
	if err != nil {
		return ondemand.Layer{}, err
	}
	prefix, err := filepath.Rel(home, dir)
	return ondemand.Layer{Name: filepath.Base(d.root.Name()), Prefix: prefix}, err
}

// moveTempDirIntoHome keeps TMPDIR in the mount of the working directory, if it was there without an overlay.
func moveTempDirIntoHome(d *checkpointDir, spec *exec.Spec) error {
	at := slices.Index(spec.Env, "TMPDIR="+exec.TempDir(exec.StableTaskDir))
	if at < 0 || spec.AttemptTempDir != "" {
		return nil
	}
	spec.Env[at] = "TMPDIR=" + path.Join(exec.StableWorkdir, overlayTempDirName)
	return d.root.MkdirAll(overlayTempDirName, 0o700)
}

// RestoreMount serves the reads of one task's on-demand files. All methods accept a nil RestoreMount.
type RestoreMount struct {
	manager *Manager
	mount   ondemand.Mount
	spec    *ondemand.Spec
	files   []*sourceFile // by position in spec.Files; nil if the assignment lacks the part

	failed   chan struct{}
	failOnce sync.Once
	stops    []func()
}

// ServeRestoreMount serves a task's on-demand files until Close is called. It returns nil if the task has
// none.
func (mgr *Manager) ServeRestoreMount(a *pb.Assignment) *RestoreMount {
	if a.GetResume().GetCheckpoint().GetTree() == nil {
		return nil
	}
	r := &RestoreMount{manager: mgr, mount: mgr.mountOf(a.GetTask().GetId()), failed: make(chan struct{})}
	var err error
	if r.spec, err = r.mount.Load(); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = r.serve(a)
	}
	if err != nil {
		r.spec = &ondemand.Spec{}
		r.fail(ondemand.Failure{Reason: "cannot serve the restored checkpoint files: " + err.Error()})
	}
	return r
}

func (r *RestoreMount) serve(a *pb.Assignment) error {
	holdings := resumeHoldings(a)
	sources := map[checkpoint.Digest]*chunkSource{}
	r.files = make([]*sourceFile, len(r.spec.Files))
	for i, f := range r.spec.Files {
		if holdings[f.Part] == nil {
			return fmt.Errorf("the task's checkpoint has no part %s", f.Part)
		}
		if sources[f.Part] == nil {
			source, release := r.manager.sources.acquire(holdings[f.Part], f.Part)
			sources[f.Part] = source
			// The servers delete the checkpoint early if this node has a copy of every part.
			r.stops = append(r.stops, release, r.manager.pinDigest(f.Part))
		}
		r.files[i] = &sourceFile{source: sources[f.Part], path: f.Stored, size: f.Size}
	}
	stopServing, err := r.mount.Serve(r.spec, r.read)
	if err != nil {
		return err
	}
	ctx, stopWatching := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() { r.watch(ctx) })
	r.stops = append(r.stops, stopServing, watching.Wait, stopWatching)
	return nil
}

// resumeHoldings returns the parts from which a task resumes, by digest.
func resumeHoldings(a *pb.Assignment) map[checkpoint.Digest]*pb.Holding {
	holdings := map[checkpoint.Digest]*pb.Holding{}
	for _, holding := range append(slices.Clip(a.GetResumeParts()), a.GetResume()) {
		if d, err := checkpoint.ParseDigest(holding.GetCheckpoint().GetManifestSha256()); err == nil {
			holdings[d] = holding
		}
	}
	return holdings
}

func (r *RestoreMount) read(ctx context.Context, file int, offset int64, dst []byte) error {
	err := r.files[file].readAt(ctx, dst, offset)
	if err == nil || ctx.Err() != nil {
		return err
	}
	failure := ondemand.Failure{Reason: fmt.Sprintf("cannot read the restored file %s on node %s: %v", r.spec.Files[file].Path, r.manager.site.NodeName, err)}
	if noCopy, isDefinite := errors.AsType[*NoIntactCopyError](err); isDefinite {
		failure.NoIntactCopy = true
		failure.SourceIDs = noCopy.SourceIDs
	}
	r.fail(failure)
	return err
}

// watch detects the death of the server, and a failure that the server has recorded.
func (r *RestoreMount) watch(ctx context.Context) {
	tick := time.NewTicker(mountCheckInterval)
	defer tick.Stop()
	for r.Failure() == nil {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if exec.HasExited(r.mount.TaskDir) {
			return
		}
		r.checkServer()
	}
	r.failOnce.Do(func() { close(r.failed) })
}

func (r *RestoreMount) checkServer() {
	if !r.mount.IsServing() {
		r.fail(ondemand.Failure{ServerDied: true, Reason: "the process that serves the restored checkpoint files on node " + r.manager.site.NodeName + " was killed"})
	}
}

func (r *RestoreMount) fail(f ondemand.Failure) {
	if err := r.mount.RecordFailure(f); err != nil {
		r.manager.log.Warn("failed to record why a task cannot read its checkpoint", "reason", f.Reason, "error", err)
	}
	r.failOnce.Do(func() { close(r.failed) })
}

// Failed returns a channel that is closed when the task can no longer read its files.
func (r *RestoreMount) Failed() <-chan struct{} {
	if r == nil {
		return nil
	}
	return r.failed
}

// Failure returns the reason why the task could not read its files, or nil.
func (r *RestoreMount) Failure() *ondemand.Failure {
	if r == nil {
		return nil
	}
	return r.mount.Failure()
}

// NeedsRepair reports whether the task's directories lack their on-demand files.
func (r *RestoreMount) NeedsRepair() bool { return r != nil && !r.mount.IsServing() }

// Repair makes the directories of an ended task complete again, so that the agent can store the last save
// and the outputs.
func (r *RestoreMount) Repair() {
	if r.mount.HasDied() {
		r.checkServer()
	}
	if err := r.mount.Repair(r.spec); err != nil {
		r.fail(ondemand.Failure{Reason: "cannot mount the restored checkpoint files again: " + err.Error()})
	}
}

// Close stops serving. If the task has ended, Close also unmounts its files.
func (r *RestoreMount) Close() {
	if r == nil {
		return
	}
	if exec.HasExited(r.mount.TaskDir) {
		if err := r.mount.Unmount(r.spec); err != nil {
			r.manager.log.Warn("failed to unmount the restored checkpoint files of a task", "dir", r.mount.TaskDir, "error", err)
		}
	}
	for _, stop := range slices.Backward(r.stops) {
		stop()
	}
}
