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

// forPython is what the Python of a task imports when it starts. It says why.
//
//go:embed python/sitecustomize.py
var forPython []byte

const (
	pythonPath   = "PYTHONPATH"
	pythonFolder = "python" // in the task's directory
	pythonFile   = "sitecustomize.py"
)

// pythonDir is the folder of forPython; empty where it is not wanted: with another framework than JAX. An image
// may have a PYTHONPATH of its own, which this would replace; there the job has to name JAX.
func (s Site) pythonDir(a *pb.Assignment) string {
	switch a.GetFramework() {
	case pb.Framework_FRAMEWORK_JAX:
	case pb.Framework_FRAMEWORK_UNSPECIFIED:
		if Contained(a) {
			return ""
		}
	default:
		return ""
	}
	if s.ShortDir != "" && !Contained(a) && s.layPython() == nil { // where /run is full a task has its own
		return s.nodePython()
	}
	return filepath.Join(s.Dir(a.GetTask().GetId()), pythonFolder)
}

// nodePython is the folder that all tasks outside containers have. Its name follows from what it holds: agents of several
// releases share the place, and their tasks outlive them.
func (s Site) nodePython() string { return filepath.Join(s.ShortDir, nodePythonName) }

var nodePythonName = fmt.Sprintf("%s-%08x", pythonFolder, crc32.ChecksumIEEE(forPython))

// layPython sees that the node's folder is there, and young for those who delete old files.
func (s Site) layPython() error {
	dir, now := s.nodePython(), time.Now()
	file := filepath.Join(dir, pythonFile)
	if os.Chtimes(file, now, time.Time{}) == nil {
		return nil
	}
	_ = os.Mkdir(dir, 0o755) // it may be there
	if err := os.Chmod(dir, 0o755); err != nil {
		return err
	}
	fresh := file + "." + rand.Text() // no Python imports half of it
	defer os.Remove(fresh)
	if err := cmp.Or(os.WriteFile(fresh, forPython, 0o644), os.Chmod(fresh, 0o644)); err != nil {
		return err
	}
	return os.Rename(fresh, file)
}

// setPython puts the folder behind those that the role names.
func (s Site) setPython(a *pb.Assignment, set func(name, value string)) {
	dir := s.pythonDir(a)
	if dir == "" {
		return
	}
	if own := a.GetRole().GetEnv()[pythonPath]; own != "" {
		dir = own + string(filepath.ListSeparator) + dir
	}
	set(pythonPath, dir)
}

// makePython makes the folder, if it is wanted, and gives its path where it is the task's own.
func (s Site) makePython(a *pb.Assignment) (string, error) {
	dir := s.pythonDir(a)
	if dir == "" || dir == s.nodePython() {
		return "", nil
	}
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", fmt.Errorf("make the folder for Python: %w", err)
	}
	if err := os.WriteFile(filepath.Join(dir, pythonFile), forPython, 0o644); err != nil {
		return "", fmt.Errorf("write what Python imports: %w", err)
	}
	return dir, nil
}
