package rig

import (
	"path/filepath"
	"slices"
)

// CloneOnHost returns an unstarted process that simulates a host booted from a copy of p's disk.
// The clone has p's arguments, but listens on addr, runs under the given command prefix and writes
// its own log. Cluster.Close does not stop the clone.
func (p *Process) CloneOnHost(name, addr string, prefix []string) *Process {
	argv := slices.Clone(p.argv)
	argv[slices.Index(argv, "--listen")+1] = addr
	return &Process{Name: name, Kind: p.Kind, Addr: addr, DataDir: p.DataDir, LogFile: filepath.Join(filepath.Dir(p.LogFile), name+".log"),
		program: p.program, prefix: prefix, argv: argv}
}
