package taskenv

import (
	"cmp"
	"crypto/rand"
	_ "embed"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	pb "llmos/proto/llmos/v1"
)

// siteCustomizeSource is the module that a task's Python imports at startup. The file explains its
// purpose.
//
//go:embed python/sitecustomize.py
var siteCustomizeSource []byte

const (
	pythonPathEnvVar  = "PYTHONPATH"
	pythonDirName     = "python" // subdirectory of the task directory
	siteCustomizeFile = "sitecustomize.py"
)

// siteCustomizeDir returns the directory that provides sitecustomize.py, or "" if the job specifies
// a framework other than JAX. A container gets the file only if the job specifies JAX, because
// setting PYTHONPATH would replace the image's value.
func (s Site) siteCustomizeDir(a *pb.Assignment) string {
	switch a.GetFramework() {
	case pb.Framework_FRAMEWORK_JAX:
	case pb.Framework_FRAMEWORK_UNSPECIFIED:
		if RunsInContainer(a) {
			return ""
		}
	default:
		return ""
	}
	// if this fails, for example on a full /run, the task gets its own copy.
	if s.ShortLinkDir != "" && !RunsInContainer(a) && s.installSharedSiteCustomize() == nil {
		return s.sharedSiteCustomizeDir()
	}
	return filepath.Join(s.TaskDir(a.GetTask().GetId()), pythonDirName)
}

// sharedSiteCustomizeDir returns the directory shared by all tasks outside containers. Its name
// includes a checksum of the content, because agents of different releases share the parent
// directory and their tasks outlive them.
func (s Site) sharedSiteCustomizeDir() string {
	return filepath.Join(s.ShortLinkDir, sharedSiteCustomizeDirName)
}

var sharedSiteCustomizeDirName = fmt.Sprintf("%s-%08x", pythonDirName, crc32.ChecksumIEEE(siteCustomizeSource))

// installSharedSiteCustomize installs the shared file, or updates its access time so that temporary
// file cleaners keep it.
func (s Site) installSharedSiteCustomize() error {
	dir, now := s.sharedSiteCustomizeDir(), time.Now()
	file := filepath.Join(dir, siteCustomizeFile)
	if os.Chtimes(file, now, time.Time{}) == nil {
		return nil
	}
	_ = os.Mkdir(dir, 0o755) // the directory may already exist
	if err := os.Chmod(dir, 0o755); err != nil {
		return err
	}
	// Write and rename, so that Python never imports a partial file.
	tmpPath := file + "." + rand.Text()
	defer os.Remove(tmpPath)
	if err := cmp.Or(os.WriteFile(tmpPath, siteCustomizeSource, 0o644), os.Chmod(tmpPath, 0o644)); err != nil {
		return err
	}
	return os.Rename(tmpPath, file)
}

// setPythonPathEnv appends siteCustomizeDir to the role's PYTHONPATH.
func (s Site) setPythonPathEnv(a *pb.Assignment, set func(name, value string)) {
	dir := s.siteCustomizeDir(a)
	if dir == "" {
		return
	}
	if own := a.GetRole().GetEnv()[pythonPathEnvVar]; own != "" {
		dir = own + string(filepath.ListSeparator) + dir
	}
	set(pythonPathEnvVar, dir)
}

// installTaskSiteCustomize writes a private sitecustomize.py for the task and returns its
// directory. It returns "" if the task needs no private copy.
func (s Site) installTaskSiteCustomize(a *pb.Assignment) (string, error) {
	dir := s.siteCustomizeDir(a)
	if dir == "" || dir == s.sharedSiteCustomizeDir() {
		return "", nil
	}
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", fmt.Errorf("cannot create the directory for sitecustomize.py: %w", err)
	}
	if err := os.WriteFile(filepath.Join(dir, siteCustomizeFile), siteCustomizeSource, 0o644); err != nil {
		return "", fmt.Errorf("cannot write sitecustomize.py: %w", err)
	}
	return dir, nil
}
