package outputlease

import (
	"errors"
	"io/fs"
	"path"

	"llmos/agent/taskfs"
)

const leasesDir = taskfs.OutputStateDirName + "/leases"

// MakeStateDir creates the directory for leases and output histories in parent. Every user who can
// write in parent can also write there.
func MakeStateDir(base *taskfs.Dir, parent string) error {
	state := path.Join(parent, taskfs.OutputStateDirName)
	if err := base.MkdirLikeParent(state); err != nil {
		return err
	}
	ignoreFile := path.Join(state, ".gitignore")
	if _, err := base.Lstat(ignoreFile); errors.Is(err, fs.ErrNotExist) {
		if err := base.WriteShared(ignoreFile, []byte("*\n")); err != nil {
			return err
		}
	}
	return base.MkdirLikeParent(path.Join(parent, leasesDir))
}
