package codecopy

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"llmos/agent/exec"
	"llmos/proto/taskconventions"
)

const maxLayoutBytes = 64 << 20

// RestoreOptions describes the task whose files Restore puts back.
type RestoreOptions struct {
	UID, GID int // owner of new directories and links; negative keeps the agent's
	// CheckpointDir is the relative path of the task's checkpoint directory, or "". The agent prepares
	// that path later, so no restored link may redirect it.
	CheckpointDir string
}

// Restore applies the written files of an earlier task, which are staged in a directory, to the
// working directory of the task in taskDir. It must follow Install, and precede the task's start.
func Restore(taskDir, staged string, o RestoreOptions) error {
	l, err := takeLayout(staged)
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", taskconventions.WrittenFilesLayout, err)
	}
	if err := os.MkdirAll(exec.HomeDir(taskDir), 0o700); err != nil {
		return err
	}
	home, err := os.OpenRoot(exec.HomeDir(taskDir))
	if err != nil {
		return err
	}
	defer home.Close()
	inMemory, _ := home.Readlink(o.CheckpointDir)
	for _, name := range l.Deleted {
		if err := home.RemoveAll(name); err != nil {
			return err
		}
	}
	if err := mergeDir(staged, home.Name()); err != nil {
		return err
	}
	for _, name := range l.Dirs { // parents come first
		if err := home.MkdirAll(name, 0o755); err != nil {
			return err
		}
		if err := home.Lchown(name, o.UID, o.GID); err != nil {
			return err
		}
	}
	for name, target := range l.Links {
		if err := home.RemoveAll(name); err != nil {
			return err
		}
		if err := home.Symlink(target, name); err != nil {
			return err
		}
		if err := home.Lchown(name, o.UID, o.GID); err != nil {
			return err
		}
	}
	if err := restoreDirModes(home, l.DirModes); err != nil {
		return err
	}
	return checkStaysInside(home, o.CheckpointDir, inMemory)
}

// restoreDirModes sets the permissions of directories, children first. It must follow all other
// changes, because a directory can be read-only.
func restoreDirModes(home *os.Root, modes map[string]fs.FileMode) error {
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(modes))) {
		if info, err := home.Lstat(name); err != nil || !info.IsDir() {
			continue // the code of this task lacks the directory
		}
		if err := home.Chmod(name, modes[name].Perm()); err != nil {
			return err
		}
	}
	return nil
}

// checkStaysInside returns an error if a link leads the path out of home. The path itself may be a
// link to allowedTarget.
func checkStaysInside(home *os.Root, path, allowedTarget string) error {
	if target, _ := home.Readlink(path); path == "" || target != "" && target == allowedTarget {
		return nil
	}
	if _, err := home.Stat(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the checkpoint path %s is not inside the working directory: %w", path, err)
	}
	return nil
}

// takeLayout reads and removes the layout file of the staged directory.
func takeLayout(staged string) (l layout, err error) {
	name := filepath.Join(staged, taskconventions.WrittenFilesLayout)
	f, err := os.OpenFile(name, os.O_RDONLY|syscall.O_NOFOLLOW, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err != nil {
		return l, err
	}
	defer f.Close()
	if err := json.NewDecoder(io.LimitReader(f, maxLayoutBytes)).Decode(&l); err != nil {
		return l, err
	}
	return l, os.Remove(name)
}

// mergeDir moves the directories and regular files of from into to. It follows no symbolic link.
func mergeDir(from, to string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		source, target := filepath.Join(from, e.Name()), filepath.Join(to, e.Name())
		existing, err := os.Lstat(target)
		if err == nil && existing.IsDir() && e.IsDir() {
			err = mergeDir(source, target)
		} else if err = os.RemoveAll(target); err == nil {
			err = os.Rename(source, target)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
