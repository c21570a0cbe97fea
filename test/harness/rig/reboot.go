package rig

import (
	"crypto/rand"
	"os"
	"os/exec"
	"slices"
)

// CanReboot reports whether this process may create the mount namespace that StartAfterReboot needs.
func CanReboot() bool { return exec.Command("unshare", "--mount", "true").Run() == nil }

// StartAfterReboot starts a stopped process with a new boot ID, as if its host had rebooted. The
// process keeps that boot ID when it is restarted with Start.
func (p *Process) StartAfterReboot() error {
	file := p.LogFile + ".boot"
	if !slices.Contains(p.prefix, file) {
		p.prefix = append(slices.Clip(p.prefix), "unshare", "--mount", "sh", "-c", `mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"`, file)
	}
	if err := os.WriteFile(file, []byte(rand.Text()+"\n"), 0o644); err != nil {
		return err
	}
	return p.Start()
}
