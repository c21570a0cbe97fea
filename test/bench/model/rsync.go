package main

import (
	"context"
	"os/exec"
	"path/filepath"

	"llmos/test/harness/rig"
)

// runRsync implements method.run with rsync over SSH. Each duration includes a sync of the new files.
func runRsync(ctx context.Context, snapshot, dir string) (push, pull sample, err error) {
	ssh, stop, err := rig.StartSSH(ctx, dir)
	if err != nil {
		return push, pull, err
	}
	defer stop()
	const script = `rsync -rL -e "$0" "$1/" "$2" && sync "$3" "$3"/*`
	stored := filepath.Join(dir, "stored")
	pulled := filepath.Join(dir, modelName)
	push.took, err = timed(exec.CommandContext(ctx, "sh", "-c", script, ssh, snapshot, "127.0.0.1:"+stored, stored))
	if err != nil {
		return push, pull, err
	}
	pull.took, err = timed(exec.CommandContext(ctx, "sh", "-c", script, ssh, "127.0.0.1:"+stored, pulled, pulled))
	return push, pull, err
}
