package taskfs

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// JobsDirName is the subdirectory of the shared directory that has one entry for each job. The entry
// is the job's directory, or a symbolic link if that directory is directly in the shared directory.
const JobsDirName = ".llmos-jobs"

// IsPublished reports whether a job has granted other users access to its directory.
func IsPublished(jobDir fs.FileInfo) bool { return jobDir.Mode()&0o001 != 0 }

// TopLevelJobDir describes the entry name of the shared directory, or returns nil if that entry is
// not the directory of a job. Only the directory's owner and root can mark it as such.
func TopLevelJobDir(shared, name string) fs.FileInfo {
	link, err := os.Lstat(filepath.Join(shared, JobsDirName, name))
	if err != nil || link.Mode()&fs.ModeSymlink == 0 {
		return nil
	}
	dir, err := os.Lstat(filepath.Join(shared, name))
	if err != nil || !dir.IsDir() || Owner(link) != 0 && Owner(link) != Owner(dir) {
		return nil
	}
	return dir
}

// Owner returns the user ID of a file's owner.
func Owner(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }

// HideJobDirs also hides the unpublished directories of all jobs except ownJob. shared is the real
// path of the shared directory, which is accessed only for paths that lead there. HideJobDirs must be
// called before any other method.
func (a *Access) HideJobDirs(shared, ownJob string) {
	a.sharedDir = shared
	a.ownJob = ownJob
}

// isInOtherJobDir reports whether the real path is hidden by HideJobDirs.
func (a *Access) isInOtherJobDir(path string) bool {
	below, found := strings.CutPrefix(path, a.sharedDir+"/")
	if !found || a.sharedDir == "" {
		return false
	}
	below, isNested := strings.CutPrefix(below, JobsDirName+"/")
	name, _, _ := strings.Cut(below, "/")
	if name == a.ownJob {
		return false
	}
	if isNested {
		dir, err := os.Lstat(filepath.Join(a.sharedDir, JobsDirName, name))
		return err != nil || !IsPublished(dir)
	}
	dir := TopLevelJobDir(a.sharedDir, name)
	return dir != nil && !IsPublished(dir)
}
