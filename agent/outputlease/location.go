package outputlease

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"

	"llmos/agent/exec/procfs"
	"llmos/agent/taskfs"
)

// This file resolves an output through symbolic links and bind mounts.

// A View is the file system with the rights of one task.
type View struct {
	Access *taskfs.Access
	// Base contains all paths that the task can write. It is the root directory, or the working
	// directory of a container.
	Base    *taskfs.Dir
	Workdir string // as a path of Base
}

// location is the real place of an output.
type location struct {
	paths      []string // the real path, followed by the same place in other mounts
	candidates []Lease  // the possible leases, without names, in order of preference
}

func (v View) locate(output string) (location, error) {
	base, _, err := v.Base.Resolve(".")
	if err != nil {
		return location{}, err
	}
	workdir, _, err := v.Base.Resolve(v.Workdir)
	if err != nil {
		return location{}, err
	}
	real, _, err := v.Base.Resolve(path.Join(v.Workdir, output))
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // the task can still replace the path
		real = path.Join(workdir, output)
	}
	real = path.Clean(real)
	table, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return location{}, err
	}
	mountPoint, aliases := findAliases(procfs.ParseMounts(string(table)), real)
	place := location{paths: append([]string{real}, aliases...)}

	// A script can delete its output or require it to be empty, so the outermost directory is best.
	top := workdir
	if !isWithin(real, workdir) {
		top = path.Dir(real)
	}
	for _, dir := range ancestors(real) {
		if isWithin(dir, top) && isWithin(dir, mountPoint) && isWithin(dir, base) {
			place.candidates = append(place.candidates, Lease{Dir: relative(base, dir), Output: relative(dir, real)})
		}
	}
	return place, nil
}

// findAliases returns the mount point of a real path, and the path in each mount that shows more of
// the same file system.
func findAliases(mounts []*mountinfo.Info, real string) (mountPoint string, aliases []string) {
	own := findMount(mounts, real)
	if own == nil {
		return "/", nil
	}
	inFileSystem := path.Join(own.Root, relative(own.Mountpoint, real))
	for _, m := range mounts {
		if m.Major != own.Major || m.Minor != own.Minor || m.Root == own.Root || !isWithin(own.Root, m.Root) {
			continue
		}
		alias := path.Join(m.Mountpoint, relative(m.Root, inFileSystem))
		if findMount(mounts, alias) == m {
			aliases = append(aliases, alias)
		}
	}
	return own.Mountpoint, aliases
}

// findMount returns the innermost and newest mount that contains a path, or nil.
func findMount(mounts []*mountinfo.Info, name string) (found *mountinfo.Info) {
	for _, m := range mounts {
		if isWithin(name, m.Mountpoint) && (found == nil || len(m.Mountpoint) >= len(found.Mountpoint)) {
			found = m
		}
	}
	return found
}

// ancestors returns the paths from the root directory down to the absolute path name.
func ancestors(name string) []string {
	list := []string{name}
	for name != path.Dir(name) {
		name = path.Dir(name)
		list = append(list, name)
	}
	slices.Reverse(list)
	return list
}

func isWithin(name, dir string) bool {
	return name == dir || strings.HasPrefix(name, strings.TrimSuffix(dir, "/")+"/")
}

// relative returns name, which is within dir, relative to dir.
func relative(dir, name string) string { return path.Join(".", strings.TrimPrefix(name, dir)) }
