package content

import (
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file decides how the tasks of a node share an input. A task that runs as another user than the
// agent links the store's files, because it cannot write to them. See "Inputs" in DESIGN.md for other tasks.

const (
	// minSharedInputBytes is the size below which a task that could write to the store's files gets its own copy.
	minSharedInputBytes = 16 << 20
	inputLayersDirName  = "input-layers" // subdirectory of the task directory for the overlays on inputs
)

// sharedFileTime is the modification time of the shared copies of read-only files. Another time shows that
// a task has changed a copy. The ZIP format cannot store an earlier year.
var sharedFileTime = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// inputStaging describes where and how a task gets an input.
type inputStaging struct {
	series      string // set for weights; see chunk.Store.BeginUpdate
	isUpdate    bool   // the caller syncs the content later
	dir         string
	uid, gid    int
	isProtected bool          // a mount keeps the task from writing to the files
	scope       string        // the tasks that share a copy, if a copy is needed; empty for a private copy
	recycled    string        // the directory with recycled code files, or ""
	part        *dirtree.Tree // the entries that a part of an array's output adds to the existing directory
	partMu      *sync.Mutex   // the parts share directories
}

// ownerScope returns the scope of the copies that the jobs of one owner in one queue share.
func ownerScope(a *pb.Assignment) string { return "owner " + a.GetQueue() + " " + a.GetOwner() }

// isDataInput reports whether only the task uses the files of an input.
func isDataInput(in *pb.AssignedInput) bool {
	return in.GetUse() == pb.InputUse_INPUT_USE_UNSPECIFIED && in.GetPath() != taskconventions.WorkspaceInput
}

// chooseInputAccess completes the staging of input i of a task, and adds any overlay to spec.
func (mgr *Manager) chooseInputAccess(a *pb.Assignment, i int, s *inputStaging, spec *exec.Spec) error {
	in := a.Inputs[i]
	if !isDataInput(in) || s.uid > 0 || inputBytes(a, in) < minSharedInputBytes {
		return nil
	}
	switch {
	case os.Geteuid() != 0:
		s.scope = ownerScope(a)
	case taskenv.RunsInContainer(a): // the container mounts the inputs read-only
		s.isProtected = true
	case mgr.site.CanMountWorkdir && mgr.environments.canOverlay():
		s.isProtected = true
		layers := filepath.Join(mgr.site.TaskDir(a.GetTask().GetId()), inputLayersDirName, strconv.Itoa(i))
		overlay := exec.ProtectedDir{Dir: filepath.Join(s.dir, filepath.FromSlash(in.GetPath())), Upper: filepath.Join(layers, "upper"), Work: filepath.Join(layers, "work")}
		spec.ProtectedDirs = append(spec.ProtectedDirs, overlay)
		if err := os.MkdirAll(overlay.Work, 0o700); err != nil {
			return err
		}
		return os.MkdirAll(overlay.Upper, 0o755)
	default: // file modes do not stop root, so other jobs must not see the task's changes
		s.scope = taskdir.RestoreScope(a)
	}
	return nil
}

// ShareReadOnlyFiles returns a chunk.StageOptions.Share for files that tasks must not change. The
// result is nil for small content.
func ShareReadOnlyFiles(m *chunk.Manifest, scope string, uid, gid int) func(file int) chunk.SharedCopy {
	if m.TotalSize() < minSharedInputBytes {
		return nil
	}
	return func(file int) chunk.SharedCopy {
		e := m.Entries[file]
		return chunk.SharedCopy{Scope: scope, Name: e.Path, Size: e.Size, Mode: e.Mode &^ 0o222, UID: uid, GID: gid, Modified: sharedFileTime}
	}
}
