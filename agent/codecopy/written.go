package codecopy

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"llmos/agent/exec"
	"llmos/agent/ondemand"
	"llmos/agent/taskfs"
	"llmos/transport/dirtree"
)

// WrittenName is the name of the content with the files that a task has written.
const WrittenName = "files"

// Written lists the changes that a task has made to its working directory. Create a Written with
// Scan, and close it afterward.
type Written struct {
	*dirtree.Listing
	OverLimit Omitted

	isInteractive bool
	home          *taskfs.Dir // has the rights of the task
}

// Omitted counts the written files that are above the limits.
type Omitted struct {
	Files int
	Bytes int64
	Dir   string // the deepest directory that contains all files above the limits
}

// Scan lists the files that the task in taskDir has written, except for those below the excluded
// paths. The task may still run.
func Scan(ctx context.Context, taskDir string, excluded []string) (*Written, error) {
	x, err := readIndex(taskDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	isCleaned := err != nil && exec.IsWorkdirRetained(taskDir)
	excluded = sortedCopy(excluded)
	isSkipped := func(name string) bool { return containsSorted(excluded, name) || !isCleaned && x.isNoResult(name) }
	w := &Written{Listing: dirtree.NewListing(WrittenName), isInteractive: x.Interactive}
	if containsSorted(excluded, ".") {
		return w, nil
	}
	hasEntries := map[string]bool{}
	err = w.walkHome(ctx, taskDir, func(e *dirtree.ListedEntry) bool {
		hasEntries[path.Dir(e.Path)] = true
		return isSkipped(e.Path)
	})
	if err != nil {
		return nil, err
	}
	if x.Interactive {
		w.AddDeletions(maps.Keys(x.Files))
	}
	w.Keep(func(e *dirtree.ListedEntry) bool {
		if !e.Mode.IsDir() {
			return !x.isUnchangedEntry(e) && (e.Mode&dirtree.ModeDeleted == 0 || !isSkipped(e.Path))
		}
		e.Modified = 0 // the removal of other files changes the time
		installed := x.Identities[e.Path].Mode
		if installed&syscall.S_IFMT != syscall.S_IFDIR {
			return !hasEntries[e.Path]
		}
		return fs.FileMode(installed).Perm() != e.Mode.Perm()
	})
	return w, nil
}

// walkHome sets w.Listing to the working directory, if that exists. After an error, w is closed.
func (w *Written) walkHome(ctx context.Context, taskDir string, skip func(*dirtree.ListedEntry) bool) error {
	home, err := ondemand.HomeDir(taskDir)
	var info fs.FileInfo
	if err == nil {
		info, err = os.Lstat(home)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	var user *syscall.Credential
	if os.Geteuid() == 0 {
		user = &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}
	}
	if w.home, err = taskfs.NewAccess(user, nil, []string{taskDir}).OpenBeneath(taskDir, info.Name()); err != nil {
		return err
	}
	// A task can hard-link another user's file, so only the task's own files are read.
	o := dirtree.WalkOptions{Skip: skip, Owner: &dirtree.Owner{UID: int(owner.Uid)}}
	if w.Listing, err = dirtree.Walk(ctx, w.home, ".", WrittenName, o); err != nil {
		w.Close()
	}
	return err
}

// Close releases the working directory.
func (w *Written) Close() {
	if w.home != nil {
		w.home.Close()
	}
}

// IsEmpty reports whether a copy would contain no change. Only a shell's links, directories and deletions count.
func (w *Written) IsEmpty() bool {
	return !slices.ContainsFunc(w.Entries[1:], func(e *dirtree.ListedEntry) bool { return e.Mode.IsRegular() || w.isInteractive })
}

// Limit omits files until the rest are within the limits. It keeps the files near the top if there
// are too many, and then the small files, because those are most likely the user's own work.
func (w *Written) Limit(limit int, bytes int64) {
	files := slices.DeleteFunc(slices.Clone(w.Entries), func(e *dirtree.ListedEntry) bool { return !e.Mode.IsRegular() })
	slices.SortFunc(files, func(a, b *dirtree.ListedEntry) int {
		return cmp.Or(strings.Count(a.Path, "/")-strings.Count(b.Path, "/"), strings.Compare(a.Path, b.Path))
	})
	candidates := files[:min(limit, len(files))]
	slices.SortStableFunc(candidates, func(a, b *dirtree.ListedEntry) int { return cmp.Compare(a.Size, b.Size) })
	kept := 0
	for ; kept < len(candidates) && candidates[kept].Size <= bytes; kept++ {
		bytes -= candidates[kept].Size
	}
	isOmitted := map[*dirtree.ListedEntry]bool{}
	for _, f := range files[kept:] {
		isOmitted[f] = true
		if w.OverLimit.Files == 0 {
			w.OverLimit.Dir = path.Dir(f.Path)
		}
		for w.OverLimit.Dir != "." && !strings.HasPrefix(f.Path, w.OverLimit.Dir+"/") {
			w.OverLimit.Dir = path.Dir(w.OverLimit.Dir)
		}
		w.OverLimit.Files++
		w.OverLimit.Bytes += f.Size
	}
	w.Entries = slices.DeleteFunc(w.Entries, func(e *dirtree.ListedEntry) bool { return isOmitted[e] })
}
