package save

import (
	"context"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"

	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/recordfile"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

// This file finds the files of a merged output that a task has not changed. Every rank starts with its own
// copy of the uploaded code and of the restored checkpoint, and such a copy must not compete with the file
// that another rank has written.

// dirStamp is the stamp of every directory.
const dirStamp = "directory"

// fileStamps has the size and modification time of each file, by its path relative to an output.
type fileStamps map[string]string

// RecordInitialFiles notes the files in a starting task's merged outputs. It must follow the staging of
// the task's content.
func (res *Results) RecordInitialFiles(ctx context.Context, a *pb.Assignment) error {
	outputs := a.GetOutputParts()
	if a.GetOutputMerge() != nil {
		outputs = slices.Concat(outputs, a.GetOutputs())
	}
	if len(outputs) == 0 || res.manager.Site().HasInheritedProcesses(a.GetTask().GetId()) { // the task's own processes wrote the files
		return nil
	}
	ownVersions, err := res.locateOwnVersions(a)
	if err != nil {
		return err
	}
	for _, out := range outputs {
		stamps, err := res.stampOutput(ctx, a, out)
		if hasRestoredOnlyOwnPart(a) { // no other task has these files, so they count as written
			maps.DeleteFunc(stamps, func(name, _ string) bool {
				return savetree.IsWithin(path.Join(out.GetPath(), name), path.Clean(a.GetCheckpoint().GetPath()))
			})
		}
		top := filepath.Join(res.manager.Site().Workdir(a), out.GetPath())
		maps.DeleteFunc(stamps, func(name, _ string) bool { return ownVersions[filepath.Join(top, name)] })
		if err != nil || len(stamps) == 0 { // without a record, all files count as changed
			continue
		}
		if err := recordfile.WriteJSON(res.initialFilesPath(a, out), stamps); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// locateOwnVersions returns the absolute paths of the restored files of which other ranks have other versions.
// The rank wrote those files in an earlier attempt, so they count as written.
func (res *Results) locateOwnVersions(a *pb.Assignment) (map[string]bool, error) {
	task := res.manager.Task(a)
	names, err := task.OwnVersions()
	dir, rel := task.LocateCheckpointDir()
	paths := map[string]bool{}
	for _, name := range names {
		paths[filepath.Join(dir, rel, name)] = true
	}
	return paths, err
}

// hasRestoredOnlyOwnPart reports whether a task has resumed from its rank's part of a checkpoint, without the other parts.
func hasRestoredOnlyOwnPart(a *pb.Assignment) bool {
	resumed := a.GetResume().GetCheckpoint()
	isOwn := resumed != nil && resumed.Rank == a.GetTask().GetRank() && len(a.GetResumeParts()) == 0
	return isOwn && taskdir.MayRestoreOwnPart(a.GetCheckpoint())
}

func (res *Results) initialFilesPath(a *pb.Assignment, out *pb.OutputSpec) string {
	return filepath.Join(res.manager.Site().TaskDir(a.GetTask().GetId()), "initial-files-"+hashName(out.GetArtifact()))
}

// findUnchangedFiles returns the initial files and directories of an output in which nothing has been written.
func (res *Results) findUnchangedFiles(ctx context.Context, a *pb.Assignment, out *pb.OutputSpec) (fileStamps, error) {
	var initial fileStamps
	if found, err := recordfile.ReadOptionalJSON(res.initialFilesPath(a, out), &initial); !found {
		return nil, err
	}
	now, err := res.stampOutput(ctx, a, out)
	if err != nil {
		return nil, ctx.Err() // the store reports any file that it cannot read
	}
	var changed []string
	for name, stamp := range now {
		if initial[name] != stamp {
			changed = append(changed, name)
		}
	}
	for _, name := range changed {
		for ; now[name] != ""; name = path.Dir(name) {
			delete(now, name)
		}
	}
	return now, nil
}

func (res *Results) stampOutput(ctx context.Context, a *pb.Assignment, out *pb.OutputSpec) (fileStamps, error) {
	dir, top := res.locateOutput(a, out.GetPath())
	root, err := res.openForStamps(a, dir)
	if err != nil {
		return nil, err
	}
	defer func() { _ = root.Close() }()
	l, err := dirtree.Walk(ctx, root, top, top, dirtree.WalkOptions{})
	if err != nil {
		return nil, err
	}
	stamps := fileStamps{}
	for _, e := range l.Entries {
		if stamps[e.Path] = dirStamp; !e.Mode.IsDir() {
			stamps[e.Path] = fmt.Sprint(e.Stat.Size, e.Stat.ModifiedNS)
		}
	}
	return stamps, l.CheckComplete()
}

// openForStamps opens the base directory of an output. The private directory needs the agent's rights, because
// the task's user owns that directory only after the start. Stamps contain no file data.
func (res *Results) openForStamps(a *pb.Assignment, dir string) (*taskfs.Dir, error) {
	site := res.manager.Site()
	if dir != exec.HomeDir(site.TaskDir(a.GetTask().GetId())) {
		return res.manager.Task(a).Open(dir)
	}
	access, err := site.FileAccess(a)
	if err != nil {
		return nil, err
	}
	if err := res.manager.Task(a).Mount().Ensure(); err != nil {
		return nil, err
	}
	return site.OpenTaskDir(a, access.AsAgent(), dir)
}
