package volume

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"llmos/agent/exec/procfs"
	"llmos/agent/exec/starterror"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/atomicfile"
	"llmos/proto/util/removeall"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file gives a directory to a starting task.

// staleTaskTimeout limits the wait for a task on this node whose lease a recovery has ended.
const staleTaskTimeout = 2 * time.Minute

// Open prepares the directories of a task's volumes. The task must be tracked. waiting receives the reason
// for a delay.
func (m *Manager) Open(ctx context.Context, a *pb.Assignment, waiting func(reason string)) error {
	for _, v := range a.GetVolumes() {
		err := m.openVolume(ctx, a, v, waiting)
		if err == nil {
			continue
		}
		err = fmt.Errorf("cannot provide volume %s: %w", v.Definition.GetName(), err)
		if errors.Is(err, dirtree.ErrInvalid) {
			return err
		}
		return starterror.Wrap(starterror.Node, false, err)
	}
	return nil
}

func (m *Manager) openVolume(ctx context.Context, a *pb.Assignment, v *pb.AssignedVolume, waiting func(string)) error {
	id := v.Definition.GetId()
	switch {
	case v.Obstacle != "":
		return errors.New(v.Obstacle)
	case !taskconventions.IsVolumeID(id):
		return fmt.Errorf("invalid ID %q", id)
	}
	unlock, err := m.interruptAndLock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	path := filepath.Join(m.dir, id)
	existing, err := readDirectory(path)
	if err != nil {
		return err
	}
	var old *Record
	if existing != nil {
		old = existing.record
	}
	if old != nil && old.TaskID != a.GetTask().GetId() {
		if err := m.awaitTaskEnd(ctx, old.TaskID, waiting); err != nil {
			return err
		}
	}
	m.scheduleSave(id, time.Now())
	taskID := a.GetTask().GetId()
	switch ChooseOpening(old, v) {
	case Missing:
		return errors.New("the directory with its unstored changes is missing")
	case UseExisting:
		if err := existing.noteCrash(); err != nil {
			return err
		}
		err = existing.update(func(r *Record) { *r = *OpenedRecord(r, v, taskID, procfs.BootID()) })
	case Extract:
		if existing != nil {
			if err := existing.setAside(); err != nil {
				return err
			}
		}
		err = m.createDirectory(ctx, a, v, &directory{path: path + tempSuffix, record: OpenedRecord(nil, v, taskID, procfs.BootID())}, path)
	}
	if err != nil || v.Workspace == nil {
		return err
	}
	if err := writeWorkspaceSpec(taskenv.VolumeRoot(path), v.Workspace); err != nil { // a full disk must not keep the user out
		m.log.Warn("failed to store the settings of a workspace with its files", "volume", v.Definition.GetName(), "error", err)
	}
	return nil
}

// createDirectory fills the new directory d with the current version of v, and then renames it to path.
func (m *Manager) createDirectory(ctx context.Context, a *pb.Assignment, v *pb.AssignedVolume, d *directory, path string) error {
	uid, gid, err := m.site.OwnerIDs(a)
	if err != nil {
		return err
	}
	if err := removeall.Writable(d.path); err != nil {
		return err
	}
	defer func() { _ = removeall.Writable(d.path) }()
	if err := os.MkdirAll(d.root(), 0o711); err != nil {
		return err
	}
	if v.Content == nil {
		err = mkdirFor(filepath.Join(d.root(), taskconventions.VolumeDataDir), 0o700, uid, gid)
	} else {
		err = m.content.ReadStored(ctx, "volume "+v.Definition.Name, v.Content, func(c *chunk.Content) error {
			return d.extract(ctx, c, uid, gid)
		})
	}
	if err != nil {
		return err
	}
	// After a crash, the directory counts as the newest state of the volume.
	if err := d.sync(); err != nil {
		return err
	}
	if err := d.update(func(*Record) {}); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := os.Rename(d.path, path); err != nil {
		return err
	}
	return atomicfile.SyncDir(m.dir)
}

func mkdirFor(path string, mode os.FileMode, uid, gid int) error {
	if err := os.Mkdir(path, mode); err != nil {
		return err
	}
	return os.Lchown(path, uid, gid)
}

// awaitTaskEnd waits until a task that had the directory has no processes.
func (m *Manager) awaitTaskEnd(ctx context.Context, taskID string, waiting func(string)) error {
	ended := m.endOfTask(taskID)
	if ended == nil {
		return nil
	}
	waiting("waiting for task " + taskID + " to release a volume")
	defer waiting("")
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(staleTaskTimeout):
		return fmt.Errorf("task %s still uses the volume on this node", taskID)
	}
}
