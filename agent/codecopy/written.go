package codecopy

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"unicode/utf8"

	"llmos/agent/exec"
	"llmos/agent/ondemand"
	"llmos/agent/taskfs"
	"llmos/proto/taskconventions"
)

// Limits of a scan.
const (
	maxScannedFiles = 2_000_000
	maxScanDepth    = 256
)

// Written lists the changes that a task has made to its working directory. Create a Written with
// Scan, and close it afterward.
type Written struct {
	Files   []File
	Omitted Omitted

	layout layout
	home   *taskfs.Dir // has the rights of the task
	owner  uint32
}

// File is a regular file that a task has created or changed.
type File struct {
	Path string
	Size int64
}

// Omitted counts the written files that a copy lacks.
type Omitted struct {
	Files      int // above the limits
	Bytes      int64
	Dir        string // the deepest directory that contains all files above the limits
	Unreadable int    // files and directories
}

// layout holds the changes that regular files cannot express.
type layout struct {
	Links   map[string]string `json:"links,omitempty"`
	Dirs    []string          `json:"dirs,omitempty"`
	Deleted []string          `json:"deleted,omitempty"`
	// The permissions of the directories that are new or have changed their mode.
	DirModes map[string]fs.FileMode `json:"dir_modes,omitempty"`
}

// Scan lists the files that the task in taskDir has written, except for those below the excluded
// paths. The task may still run.
func Scan(taskDir string, excluded []string) (*Written, error) {
	x, err := readIndex(taskDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	isCleaned := err != nil && exec.IsWorkdirRetained(taskDir)
	w := &Written{layout: layout{Links: map[string]string{}, DirModes: map[string]fs.FileMode{}}}
	if err := w.openHome(taskDir); errors.Is(err, fs.ErrNotExist) {
		return w, nil
	} else if err != nil {
		return nil, err
	}
	excluded = sortedCopy(excluded)
	missing := maps.Clone(x.Files)
	var skipped []string
	err = w.home.Walk(func(e *taskfs.Entry) error {
		name := path.Join(e.Dir, e.Name)
		delete(missing, name)
		switch {
		case len(w.Files)+len(w.layout.Links)+len(w.layout.Dirs) > maxScannedFiles:
			return fmt.Errorf("the directory has more than %d files", maxScannedFiles)
		case containsSorted(excluded, name) || e.Depth > 0 && !isCleaned && x.isNoResult(name):
			skipped = append(skipped, name+"/")
			return fs.SkipDir
		case e.IsDir() && (e.Depth == maxScanDepth || w.owner != 0 && e.Stat.Mode&0o500 != 0o500):
			w.Omitted.Unreadable++
			skipped = append(skipped, name+"/")
			return fs.SkipDir
		case e.Depth > 0:
			w.addEntry(&x, name, e)
		}
		return nil
	})
	if err != nil {
		w.Close()
		return nil, err
	}
	if x.Interactive && !slices.Contains(skipped, "./") {
		for _, name := range slices.Sorted(maps.Keys(missing)) {
			if !slices.ContainsFunc(skipped, func(dir string) bool { return strings.HasPrefix(name, dir) }) {
				w.layout.Deleted = append(w.layout.Deleted, name)
			}
		}
	}
	return w, nil
}

func (w *Written) openHome(taskDir string) error {
	home, err := ondemand.HomeDir(taskDir)
	if err != nil {
		return err
	}
	info, err := os.Lstat(home)
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	var user *syscall.Credential
	if os.Geteuid() == 0 {
		user = &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}
	}
	w.owner = owner.Uid
	w.home, err = taskfs.NewAccess(user, nil, []string{taskDir}).OpenBeneath(taskDir, info.Name())
	return err
}

func (w *Written) addEntry(x *index, name string, e *taskfs.Entry) {
	if x.isUnchanged(name, fileState{e.Stat.Size, e.Stat.Mtim.Nano()}, fileIdentity{e.Stat.Mode, e.Stat.Ino}) {
		return
	}
	switch kind := e.Stat.Mode & syscall.S_IFMT; {
	case kind == syscall.S_IFREG:
		w.Files = append(w.Files, File{name, e.Stat.Size})
	case !x.Interactive:
	case kind == syscall.S_IFLNK:
		w.layout.Links[name] = ""
	case kind == syscall.S_IFDIR && x.Identities[name].Mode&syscall.S_IFMT != kind:
		if _, replacesFile := x.Files[name]; replacesFile {
			w.layout.Deleted = append(w.layout.Deleted, name)
		}
		w.layout.Dirs = append(w.layout.Dirs, name)
		w.layout.DirModes[name] = fs.FileMode(e.Stat.Mode).Perm()
	case kind == syscall.S_IFDIR && x.Identities[name].Mode != e.Stat.Mode:
		w.layout.DirModes[name] = fs.FileMode(e.Stat.Mode).Perm()
	}
}

// Close releases the working directory.
func (w *Written) Close() {
	if w.home != nil {
		w.home.Close()
	}
}

// IsEmpty reports whether a copy would contain no change.
func (w *Written) IsEmpty() bool { return len(w.Files) == 0 && w.layout.isEmpty() }

func (l *layout) isEmpty() bool { return len(l.Links)+len(l.Dirs)+len(l.Deleted)+len(l.DirModes) == 0 }

// Bytes returns the total size of w.Files.
func (w *Written) Bytes() (sum int64) {
	for _, f := range w.Files {
		sum += f.Size
	}
	return sum
}

// Limit omits files until the rest are within the limits. It keeps the files near the top if there
// are too many, and then the small files, because those are most likely the user's own work.
func (w *Written) Limit(files int, bytes int64) {
	slices.SortFunc(w.Files, func(a, b File) int {
		return cmp.Or(strings.Count(a.Path, "/")-strings.Count(b.Path, "/"), strings.Compare(a.Path, b.Path))
	})
	candidates := w.Files[:min(files, len(w.Files))]
	slices.SortStableFunc(candidates, func(a, b File) int { return cmp.Compare(a.Size, b.Size) })
	kept := 0
	for ; kept < len(candidates) && candidates[kept].Size <= bytes; kept++ {
		bytes -= candidates[kept].Size
	}
	for _, f := range w.Files[kept:] {
		if w.Omitted.Files == 0 {
			w.Omitted.Dir = path.Dir(f.Path)
		}
		for w.Omitted.Dir != "." && !strings.HasPrefix(f.Path, w.Omitted.Dir+"/") {
			w.Omitted.Dir = path.Dir(w.Omitted.Dir)
		}
		w.Omitted.Files++
		w.Omitted.Bytes += f.Size
	}
	w.Files = w.Files[:kept]
}

// CopyTo copies the files into the new directory dest. A file that still grows is copied up to the
// size that Scan saw.
func (w *Written) CopyTo(ctx context.Context, dest string) error {
	if err := os.Mkdir(dest, 0o755); err != nil {
		return err
	}
	for _, f := range w.Files {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := w.copyFile(f, filepath.Join(dest, f.Path)); err != nil {
			return err
		}
	}
	return nil
}

func (w *Written) copyFile(f File, dest string) error {
	in, err := w.home.OpenFile(f.Path, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOFOLLOW, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		w.Omitted.Unreadable++
		return nil
	}
	defer in.Close()
	info, err := in.Stat()
	// A task can hard-link another user's file, so only the task's own files are read.
	if err != nil || !info.Mode().IsRegular() || info.Sys().(*syscall.Stat_t).Uid != w.owner || !utf8.ValidString(f.Path) {
		w.Omitted.Unreadable++
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(dest), 0o755); err != nil {
		return err
	}
	out, err := os.OpenFile(dest, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	if _, err := io.Copy(out, io.LimitReader(in, f.Size)); err != nil {
		return err
	}
	if err := out.Chmod(info.Mode().Perm()); err != nil {
		return err
	}
	return out.Close()
}

// WriteLayout adds to a result of CopyTo what Restore needs for links, directories and deletions.
func (w *Written) WriteLayout(dest string) (err error) {
	for name := range w.layout.Links {
		if w.layout.Links[name], err = w.home.Readlink(name); err != nil {
			return err
		}
	}
	text, err := json.Marshal(w.layout)
	if err != nil {
		return err
	}
	if len(text) > maxLayoutBytes {
		return errors.New("the working directory has too many links and directories")
	}
	return os.WriteFile(filepath.Join(dest, taskconventions.WrittenFilesLayout), text, 0o644)
}
