package outputlease

import (
	"context"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/agent/taskfs"
)

// This file finds the leases of other jobs.

const (
	maxLeasesPerDir = 100_000
	maxSearchDepth  = 500
)

// findConflicts returns the last renewal time of each lease that overlaps an output, by name.
func (v View) findConflicts(ctx context.Context, place location, r Request, now time.Time) (map[string]time.Time, error) {
	s := search{access: v.Access, request: r, now: now, conflicts: map[string]time.Time{}}
	for _, output := range place.paths {
		for _, dir := range ancestors(output) {
			s.checkDir(dir, output)
		}
	}
	if len(s.conflicts) > 0 {
		return s.conflicts, nil
	}
	output := place.paths[0]
	nested, err := FindStateDirs(ctx, v.Access, output)
	for _, state := range nested {
		s.checkDir(path.Join(output, path.Dir(state)), output)
	}
	return s.conflicts, err
}

// FindStateDirs returns the state directories inside the absolute path output, relative to output.
func FindStateDirs(ctx context.Context, access *taskfs.Access, output string) (names []string, err error) {
	top, err := access.Open(output)
	if err != nil {
		return nil, nil // the output is a file, or does not exist yet
	}
	defer func() { _ = top.Close() }()
	err = top.Walk(func(e *taskfs.Entry) error {
		if e.Name == taskfs.OutputStateDirName {
			names = append(names, path.Join(e.Dir, e.Name))
			return fs.SkipDir
		}
		if e.Depth == maxSearchDepth {
			return fs.SkipDir
		}
		return ctx.Err()
	})
	return names, err
}

type search struct {
	access    *taskfs.Access
	request   Request
	now       time.Time
	conflicts map[string]time.Time
}

// checkDir adds the leases in parent's state directory that overlap output. It revokes those that
// have expired, and deletes those of the job's earlier attempts.
func (s *search) checkDir(parent, output string) {
	dir, err := s.access.Open(parent)
	if err != nil {
		return
	}
	defer func() { _ = dir.Close() }()
	for _, name := range listDir(dir, leasesDir) { // most directories have no leases
		file := path.Join(leasesDir, name)
		if rest, isOwn := strings.CutPrefix(name, s.request.Job+"-"); isOwn {
			number, _, _ := strings.Cut(rest, "-")
			if epoch, err := strconv.ParseUint(number, 10, 64); err == nil && epoch < s.request.Epoch {
				_ = dir.RemoveAll(file) // otherwise the lease expires
			}
			continue
		}
		leased, info := readLease(dir, file)
		leased = path.Join(parent, leased)
		switch {
		case info == nil:
		case !isWithin(leased, output) && !isWithin(output, leased):
		case !s.canAffect(taskfs.Owner(info), dir, output):
		case s.now.Sub(info.ModTime()) > Duration:
			revoke(dir, file)
		default:
			s.conflicts[name] = info.ModTime()
		}
	}
}

// listDir returns the names in a directory, or nil if the directory is unreadable. chunk.ReadDirNames
// would add its package's dependencies to the shim.
func listDir(base *taskfs.Dir, name string) []string {
	dir, err := base.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil
	}
	defer func() { _ = dir.Close() }()
	names, _ := dir.Readdirnames(maxLeasesPerDir)
	return names
}

// readLease returns the output and the attributes of a lease. info is nil unless the file is a
// complete lease. The writer of an incomplete lease has yet to search for conflicts.
func readLease(dir *taskfs.Dir, name string) (output string, info fs.FileInfo) {
	f, err := dir.OpenFile(name, os.O_RDONLY|syscall.O_NOFOLLOW, 0) // refreshes NFS attributes
	if err != nil {
		return "", nil
	}
	defer func() { _ = f.Close() }()
	text, err := io.ReadAll(io.LimitReader(f, syscall.PathMax))
	output, isComplete := strings.CutSuffix(string(text), "\n")
	if err != nil || !isComplete || !filepath.IsLocal(output) {
		return "", nil
	}
	info, _ = f.Stat() // nil after an error
	return output, info
}

// canAffect reports whether a user who has a lease in parent may be able to write output. Every
// user can write a lease in a directory such as /tmp, but must not block private directories there.
func (s *search) canAffect(uid int, parent *taskfs.Dir, output string) bool {
	const othersWrite = 0o022
	info, err := parent.Stat(".")
	if err != nil || info.Sys().(*syscall.Stat_t).Mode&syscall.S_ISVTX == 0 || uid == 0 {
		return true
	}
	for _, name := range slices.Backward(ancestors(output)) {
		if !isWithin(name, parent.Name()) {
			break
		}
		if info, err := parent.Stat(relative(parent.Name(), name)); err == nil {
			return taskfs.Owner(info) == uid || info.Mode()&othersWrite != 0
		}
	}
	return true
}
