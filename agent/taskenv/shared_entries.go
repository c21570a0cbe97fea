package taskenv

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
)

const (
	// maxSharedEntries limits each list in jobDirs, because each entry needs a mount.
	maxSharedEntries = 1024
	// A listing that took longer than slowListing is reused for listingReuseFactor times its duration.
	slowListing        = 20 * time.Millisecond
	listingReuseFactor = 20
)

// jobDirs names the job directories that need their own mounts. The sandbox hides all of
// taskfs.JobsDirName, so that job directories created later are hidden too.
type jobDirs struct {
	published []string // entries of taskfs.JobsDirName that stay visible
	topLevel  []string // entries of the shared directory that are hidden
}

// SharedEntries caches the jobDirs of the shared directory. The zero value is ready to use, and is
// safe for concurrent use.
type SharedEntries struct {
	mu      sync.Mutex
	dirs    jobDirs
	expires time.Time
}

// otherJobDirs returns the jobDirs for a task. The task's own directory is not among the hidden ones.
func (s Site) otherJobDirs(a *pb.Assignment) (dirs jobDirs, err error) {
	err = taskfs.AsAgentOrUser(s.fileCredentialOrNobody(a), func() (err error) {
		dirs, err = s.SharedEntries.list(s.SharedDir)
		return err
	})
	dirs.topLevel = slices.DeleteFunc(slices.Clone(dirs.topLevel), func(name string) bool { return name == jobDirName(a) })
	return dirs, err
}

// list returns the jobDirs of a shared directory. The caller must not modify the result.
func (e *SharedEntries) list(shared string) (jobDirs, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	start := time.Now()
	if start.Before(e.expires) {
		return e.dirs, nil
	}
	entries, err := os.ReadDir(filepath.Join(shared, taskfs.JobsDirName))
	if err != nil {
		return jobDirs{}, err
	}
	var published, topLevel []fs.FileInfo
	for _, entry := range entries {
		if entry.IsDir() {
			if dir, err := entry.Info(); err == nil && taskfs.IsPublished(dir) {
				published = append(published, dir)
			}
			continue
		}
		switch dir := taskfs.TopLevelJobDir(shared, entry.Name()); {
		case dir == nil:
		case taskfs.IsPublished(dir):
			published = append(published, dir)
		case taskfs.Owner(dir) != 0: // the mode protects a directory of root
			topLevel = append(topLevel, dir)
		}
	}
	e.dirs = jobDirs{published: newestNames(published), topLevel: newestNames(topLevel)}
	if took := time.Since(start); took > slowListing {
		e.expires = time.Now().Add(listingReuseFactor * took)
	}
	return e.dirs, nil
}

// newestNames returns the names of the maxSharedEntries most recently modified directories.
func newestNames(dirs []fs.FileInfo) (names []string) {
	slices.SortStableFunc(dirs, func(a, b fs.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, dir := range dirs[:min(len(dirs), maxSharedEntries)] {
		names = append(names, dir.Name())
	}
	return slices.Clip(names)
}
