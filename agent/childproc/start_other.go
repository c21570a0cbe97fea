//go:build !linux

package childproc

import "os/exec"

// Start calls cmd.Start. On this platform, the child can outlive this process.
func Start(cmd *exec.Cmd) error { return cmd.Start() }
