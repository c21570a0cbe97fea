package envbuild

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/taskconventions"
	"llmos/transport/dirtree"
)

// This file connects a stored environment to a task. It runs in the agent, on files that a user wrote.

const (
	// layoutFile holds the layout. Releases before state version 8 write no such file.
	layoutFile = "layout.json"
	// workdirLink is a link in the environment's root to the task's working directory.
	workdirLink = "workdir"
)

// layout describes where an environment expects the project. Stored environments outlive upgrades, so
// the format must stay readable.
type layout struct {
	SourceDir string   `json:"source_dir"`          // name of the directory in the root from which the build installed
	Subdir    string   `json:"subdir,omitempty"`    // path of the working directory in SourceDir
	Project   string   `json:"project"`             // directory of the dependency file, relative to the working directory
	Selection []string `json:"selection,omitempty"` // see envspec.Options
}

func readLayout(root *os.Root) (l layout, err error) {
	data, _, err := readLimited(root, layoutFile)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	} else if err == nil {
		err = json.Unmarshal(data, &l)
	}
	validSource := strings.HasPrefix(l.SourceDir, taskconventions.BuildSourcePrefix) && !strings.Contains(l.SourceDir, "/")
	validSubdir := l.Subdir == "" || filepath.IsLocal(l.Subdir)
	if err != nil || !validSource || !validSubdir {
		return l, errors.New("the environment's " + layoutFile + " is invalid")
	}
	return l, nil
}

// Owner is the owner of the files that the agent creates for a task. A negative UID means the agent.
type Owner struct{ UID, GID int }

func (o Owner) chown(root *os.Root, name string) error {
	if o.UID < 0 {
		return nil
	}
	return root.Lchown(name, o.UID, o.GID)
}

func (o Owner) symlink(root *os.Root, target, name string) error {
	if err := root.Symlink(target, name); err != nil {
		return err
	}
	return o.chown(root, name)
}

// mkdirAll creates the missing directories of a path.
func (o Owner) mkdirAll(root *os.Root, dir string) error {
	if _, err := root.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := o.mkdirAll(root, path.Dir(dir)); err != nil {
		return err
	}
	if err := root.Mkdir(dir, 0o755); err != nil {
		return err
	}
	return o.chown(root, dir)
}

// Task describes the directories of a task that has not started. All paths are host paths.
type Task struct {
	Base      string // the relocated environment
	Writable  string // the upper layer of the task's overlay, or Base if Base is the task's own copy
	Code      string // the task's copy of uploaded code; empty if the task runs in a shared directory
	Workspace string // the task's copy of the rest of the workspace, which Connect moves; may be empty
	Workdir   string // the working directory, as the task sees it
	Owner     Owner
}

// Connect makes the environment's editable packages refer to the task's code, and gives the code the
// files that the build has generated.
func Connect(t Task) error {
	base, err := os.OpenRoot(t.Base)
	if err != nil {
		return err
	}
	defer base.Close()
	writable, err := os.OpenRoot(t.Writable)
	if err != nil {
		return err
	}
	defer writable.Close()
	l, err := readLayout(base)
	if err != nil {
		return err
	}
	if err := writable.Symlink(t.Workdir, workdirLink); err != nil {
		return err
	}
	if l.Subdir != "" {
		if t.Workspace == "" {
			return errors.New("the environment needs the workspace with which it was built; submit the job again from the project's directory")
		}
		if err := os.Rename(t.Workspace, filepath.Join(t.Writable, l.SourceDir)); err != nil {
			return err
		}
		at := path.Join(l.SourceDir, l.Subdir)
		if err := t.Owner.mkdirAll(writable, path.Dir(at)); err != nil {
			return err
		}
		if err := writable.Symlink(t.Workdir, at); err != nil {
			return err
		}
		if err := copyGenerated(base, generatedDir, l.Subdir, filepath.Join(t.Writable, l.SourceDir), t.Owner); err != nil {
			return err
		}
	}
	if t.Code == "" {
		return nil
	}
	return copyGenerated(base, path.Join(generatedDir, l.Subdir), "", t.Code, t.Owner)
}

// copyGenerated copies the directory from in base to dir, except for the subdirectory skip. A generated
// file replaces an uploaded one, such as an extension that was compiled on the user's machine.
func copyGenerated(base *os.Root, from, skip, dir string, owner Owner) error {
	if info, err := base.Lstat(from); err != nil || !info.IsDir() {
		return nil
	}
	to, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer to.Close()
	isSkipped := func(e *dirtree.ListedEntry) bool {
		existing, err := to.Lstat(e.Path)
		return e.Mode.IsDir() && (e.Path == skip || err == nil && !existing.IsDir())
	}
	err = walk(base, from, isSkipped, func(e *dirtree.ListedEntry) error {
		switch existing, _ := to.Lstat(e.Path); {
		case e.Mode.IsDir():
			return owner.mkdirAll(to, e.Path)
		case existing != nil && (existing.IsDir() || to.Remove(e.Path) != nil):
			return nil
		case e.IsSymlink():
			return owner.symlink(to, e.Link, e.Path)
		}
		if err := copyFile(base.Open, e.SourcePath(), to.OpenFile, e.Path); err != nil {
			return err
		}
		return owner.chown(to, e.Path)
	})
	if err != nil {
		return fmt.Errorf("cannot copy the files that the build has generated: %w", err)
	}
	return nil
}

// Activate returns env with the variables that make programs use the environment in dir, which they
// see at the path root.
func Activate(env []string, dir, root string) []string {
	exists := func(name string) bool { // a link in dir must not reveal other files
		files, err := os.OpenRoot(dir)
		if err != nil {
			return false
		}
		defer files.Close()
		_, err = files.Lstat(name)
		return err == nil
	}
	prefix := filepath.Join(root, prefixDir)
	searchPath := []string{filepath.Join(prefix, "bin")}
	if exists(wrappersDir) {
		searchPath = append(searchPath, filepath.Join(root, wrappersDir))
	}
	if searchPath = append(searchPath, lookupEnv(env, "PATH")); exists(installerDir) {
		searchPath = append(searchPath, filepath.Join(root, installerDir))
	}
	set := []string{"LLMOS_ENV=" + prefix, "PATH=" + strings.Join(searchPath, ":")}
	if exists(filepath.Join(prefixDir, "pyvenv.cfg")) {
		// The last two make "uv run" use the environment as it is.
		set = append(set, "VIRTUAL_ENV="+prefix, "UV_PROJECT_ENVIRONMENT="+prefix, "UV_NO_SYNC=1")
	}
	others := slices.DeleteFunc(slices.Clone(env), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		return lookupEnv(set, name) != ""
	})
	return append(others, set...)
}
