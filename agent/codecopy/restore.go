package codecopy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"llmos/agent/exec"
	"llmos/transport/dirtree"
)

// Restore applies the written files of an earlier task to the working directory of the task in taskDir. It must follow
// Install, and precede the task's start. checkpointDir is the relative path of the task's checkpoint directory, or "".
// The agent prepares that path later, so no restored link may redirect it.
func Restore(ctx context.Context, taskDir string, files *dirtree.Tree, owner *dirtree.Owner, checkpointDir string) error {
	if err := os.MkdirAll(exec.HomeDir(taskDir), 0o700); err != nil {
		return err
	}
	home, err := os.OpenRoot(exec.HomeDir(taskDir))
	if err != nil {
		return err
	}
	defer home.Close()
	inMemory, _ := home.Readlink(checkpointDir)
	if err := files.Extract(ctx, home.Name(), dirtree.ExtractOptions{Owner: owner, Update: true, Replace: true}); err != nil {
		return err
	}
	if target, _ := home.Readlink(checkpointDir); checkpointDir == "" || target != "" && target == inMemory {
		return nil
	}
	if _, err := home.Stat(checkpointDir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the checkpoint path %s is not inside the working directory: %w", checkpointDir, err)
	}
	return nil
}
