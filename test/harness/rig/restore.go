package rig

import "context"

// Restore restores a backup to a new server with an empty data directory and a new address, and
// starts that server. The new server replaces c.Servers. Restore returns the previous servers and
// the output of the restore command.
func (c *Cluster) Restore(ctx context.Context, backup string, args ...string) (before []*Process, output string, err error) {
	p, err := c.serverProcess(len(c.Servers))
	if err != nil {
		return nil, "", err
	}
	output, err = c.Run(ctx, append([]string{"server", "restore", backup, "--data-dir", p.DataDir, "--listen", p.Addr}, args...)...)
	if err != nil {
		return nil, output, err
	}
	before, c.Servers = c.Servers, []*Process{p}
	return before, output, p.Start()
}
