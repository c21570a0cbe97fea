package weights

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"llmos/agent/recordfile"
)

// Dir is the directory with the weights of one task. The agent owns it, so the task cannot redirect the
// agent's writes. It has a subdirectory for each staged version, and a link to the version that is served.
type Dir string

const (
	linkName    = "current"
	privateName = ".agent"
	stateFile   = "state.json"
	shapesFile  = "shapes.json"
)

// DirOf returns the weights directory of the task in taskDir.
func DirOf(taskDir string) Dir { return Dir(filepath.Join(taskDir, "weights")) }

// Create creates the directory, without any earlier content.
func (d Dir) Create() error {
	if err := os.RemoveAll(string(d)); err != nil {
		return err
	}
	if err := os.Mkdir(string(d), 0o711); err != nil {
		return err
	}
	return os.Mkdir(d.Private(), 0o700)
}

// Current returns the path from which the engine loads every version. SGLang names its model after that path.
func (d Dir) Current() string { return filepath.Join(string(d), linkName) }

// Version returns the path of a staged version.
func (d Dir) Version(serial uint64) string {
	return filepath.Join(string(d), strconv.FormatUint(serial, 10))
}

// Private returns a directory that the task cannot access.
func (d Dir) Private() string { return filepath.Join(string(d), privateName) }

// Select makes Current lead to a staged version.
func (d Dir) Select(serial uint64) error {
	tmp := filepath.Join(d.Private(), linkName)
	if err := os.RemoveAll(tmp); err != nil {
		return err
	}
	if err := os.Symlink(strconv.FormatUint(serial, 10), tmp); err != nil {
		return err
	}
	return os.Rename(tmp, d.Current())
}

// RemoveExcept removes all staged versions but the given ones.
func (d Dir) RemoveExcept(serials ...uint64) error {
	entries, err := os.ReadDir(string(d))
	for _, e := range entries {
		if serial, notVersion := strconv.ParseUint(e.Name(), 10, 64); notVersion == nil && !slices.Contains(serials, serial) {
			err = errors.Join(err, os.RemoveAll(d.Version(serial)))
		}
	}
	return err
}

// LoadState returns the state that SaveState has saved, or the zero State.
func (d Dir) LoadState() (s State, err error) {
	_, err = recordfile.ReadOptionalJSON(filepath.Join(d.Private(), stateFile), &s)
	return s, err
}

// SaveState saves s for the next agent process.
func (d Dir) SaveState(s State) error {
	return recordfile.WriteJSON(filepath.Join(d.Private(), stateFile), s)
}

// LoadShapes returns the tensors of the version with which the task has started.
func (d Dir) LoadShapes() (s Shapes, err error) {
	_, err = recordfile.ReadOptionalJSON(filepath.Join(d.Private(), shapesFile), &s) // the limits of ReadShapes bound the size
	return s, err
}

// SaveShapes saves the result of LoadShapes.
func (d Dir) SaveShapes(s Shapes) error {
	return recordfile.WriteJSON(filepath.Join(d.Private(), shapesFile), s)
}
