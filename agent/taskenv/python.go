package taskenv

import (
	_ "embed"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"llmos/agent/exec/processsetup"
	"llmos/agent/sdk"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/atomicfile"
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
	sdkDirName        = "llmos-sdk" // next to siteCustomizeFile, and not importable
)

// forEachPythonFile calls visit with the relative path and the content of each file of pythonDir.
// siteCustomizeFile is last, so its presence shows that the directory is complete.
func forEachPythonFile(visit func(name string, content []byte) error) error {
	sources := sdk.Sources()
	names, _ := fs.Glob(sources, "llmos/*") // fails only for an invalid pattern
	for _, name := range names {
		content, err := fs.ReadFile(sources, name)
		if err != nil {
			return err
		}
		if err := visit(filepath.Join(sdkDirName, name), content); err != nil {
			return err
		}
	}
	return visit(siteCustomizeFile, siteCustomizeSource)
}

// sharedPythonDirName includes a checksum of the content, because agents of different releases share the
// parent directory and their tasks outlive them.
var sharedPythonDirName = sync.OnceValue(func() string {
	sum := crc32.NewIEEE()
	_ = forEachPythonFile(func(_ string, content []byte) error {
		_, err := sum.Write(content)
		return err
	})
	return fmt.Sprintf("%s-%08x", pythonDirName, sum.Sum32())
})

func (s Site) sharedPythonDir() string { return filepath.Join(s.ShortLinkDir, sharedPythonDirName()) }

// pythonDir returns the directory that provides sitecustomize.py and the SDK to a task. Tasks outside
// containers share one directory, unless that fails, for example on a full /run.
func (s Site) pythonDir(a *pb.Assignment) (dir string, isShared bool) {
	if s.ShortLinkDir != "" && !RunsInContainer(a) {
		dir = s.sharedPythonDir()
		isComplete := os.Chtimes(filepath.Join(dir, siteCustomizeFile), time.Now(), time.Time{}) == nil
		if isComplete || installPythonFiles(dir) == nil {
			return dir, true
		}
	}
	return filepath.Join(s.TaskDir(a.GetTask().GetId()), pythonDirName), false
}

// installPythonFiles writes the missing files, and updates the access time of the others so that
// temporary file cleaners keep them.
func installPythonFiles(dir string) error {
	for _, sub := range []string{dir, filepath.Join(dir, sdkDirName), filepath.Join(dir, sdkDirName, "llmos")} {
		_ = os.Mkdir(sub, 0o755) // the directory may already exist
		if err := os.Chmod(sub, 0o755); err != nil {
			return err
		}
	}
	return forEachPythonFile(func(name string, content []byte) error {
		path := filepath.Join(dir, name)
		if os.Chtimes(path, time.Now(), time.Time{}) == nil {
			return nil
		}
		return atomicfile.WriteUnsynced(path, content, 0o644) // Python must never import a partial file
	})
}

// setPythonPathEnv appends pythonDir to the task's PYTHONPATH. If that would replace the value of an
// image, the shim appends the directory instead.
func (s Site) setPythonPathEnv(a *pb.Assignment, set func(name, value string)) {
	own, isSet := a.GetRole().GetEnv()[pythonPathEnvVar]
	if !isSet {
		own = processsetup.Getenv(s.Env, pythonPathEnvVar)
	}
	if own == "" && !isSet && RunsInContainer(a) && a.GetFramework() != pb.Framework_FRAMEWORK_JAX {
		return
	}
	dir, _ := s.pythonDir(a)
	set(pythonPathEnvVar, taskconventions.AppendToPathList(own, dir))
}
