package agent

import (
	"context"
	"fmt"

	"llmos/agent/hostcheck"
	"llmos/agent/mountwatch"
	"llmos/agent/tasknet"
	"llmos/proto/fault"
	"llmos/transport/advertise"
)

// CheckHost checks whether this host can run an agent with cfg and returns the findings. It runs a
// trial task, and does not join a cluster.
func CheckHost(ctx context.Context, cfg Config) []hostcheck.Finding {
	s := hostcheck.AgentSettings{DataDir: cfg.DataDir, Listen: cfg.Listen, PortMin: cfg.PortMin, PortMax: cfg.PortMax, User: cfg.TaskUser,
		RuntimeSocket: cfg.RuntimeSocket, Join: cfg.Join, NoLandlock: cfg.NoLandlock, NoImageSandbox: cfg.NoImageSandbox,
		NoDevices: cfg.Devices != ""}
	if err := cfg.Validate(); err != nil {
		f := fault.From(err).Fault
		s.ConfigError, s.ConfigHint = f.Message, f.Hint
		if f.Field != "" {
			s.ConfigError = "--" + f.Field + ": " + f.Message
		}
	}
	facts := hostcheck.LocalHost().CollectFacts(ctx, s)
	network := tasknet.Config{AgentHost: advertise.DetectHost(cfg.Advertise, cfg.Listen, cfg.Join), TaskNetwork: cfg.TaskNetwork, TaskEnv: cfg.TaskEnv}
	network.Servers = func() []string { return cfg.Join }
	if host, err := tasknet.ReadHost(ctx, network); err == nil {
		facts.Network = &host
	}
	switch {
	case s.ConfigError != "", facts.DataDir.UnwritableDir != "":
	case mountwatch.IsBlocked(cfg.SharedDir):
		facts.Trial = &hostcheck.Trial{Err: fmt.Errorf("the file system of %s does not respond", cfg.SharedDir)}
	default:
		facts.Trial = runTrial(ctx, cfg, facts.InfiniBand.EFA)
	}
	return hostcheck.Evaluate(s, facts)
}

// logUnreachableDataDir logs an error if the task user cannot reach the data directory at path.
// The agent still starts, because it must adopt running tasks, and because an ACL may grant access.
func logUnreachableDataDir(cfg Config, path string) {
	if cfg.TaskUser == "" {
		return
	}
	if dir := hostcheck.LocalHost().UntraversableDir(path, cfg.TaskUser); dir != "" {
		cfg.Log.Error("tasks cannot use HOME or TMPDIR, because their user cannot traverse a directory above the data directory",
			"user", cfg.TaskUser, "directory", dir, "fix", "sudo chmod o+x "+dir)
	}
}
