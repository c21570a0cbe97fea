//go:build linux

package slurmcluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"llmos/agent"
	"llmos/agent/departure"
	"llmos/agent/device/nvidia"
	"llmos/agent/device/sysfs"
	"llmos/agent/nodestatus"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon"
	pb "llmos/proto/llmos/v1"
)

// This file is the process that `llmos slurm cluster` starts for each agent. The process reads
// messages from standard input, so the join token appears in no argument, variable or file.

const (
	slotLabel = "slurm_slot"
	lockLabel = "slurm_start" // the number of the lock under which the agent started

	// The server and the agent use memory of the allocation. A node reserves 10% of its memory for
	// them, and at most maxMemoryReserve.
	maxMemoryReserve = 1 << 30
)

// nodeMessage starts or stops agents. Every agent process receives every message.
type nodeMessage struct {
	Start        []int // the slots whose agents start
	Server       string
	Token        string
	Lock         Lock
	SignalWindow time.Duration // how long an agent can drain its node after SIGTERM

	TrustedQueues []string

	StopWithin time.Duration // if set, every agent drains its node and exits
}

// The line that an agent process prints when it exits.
const (
	nodeStopped = "stopped"
	nodeFailed  = "failed"
)

// Node returns the hidden `llmos slurm node` command.
func (cmds *Commands) Node() *cobra.Command {
	return &cobra.Command{
		Use: "node STATE_DIR [SLOT]", Short: "Run one agent for llmos slurm cluster", Hidden: true,
		Long:    "Run the agent of this Slurm node. With SLOT, run an agent that only serves that slot's data.",
		Example: "  llmos slurm node /scratch/me/llmos", Args: cmdutil.RequireArgCount(1, 2, "a state directory and an optional slot"),
		RunE: daemon.WithInit(func(cmd *cobra.Command, args []string) error {
			ignoreRepeatedSIGTERM(cmd.Context())
			if err := cmds.runNode(cmd.Context(), stateDir(args[0]), args[1:]); err != nil {
				cmds.PrintData("%s\n", nodeFailed)
				return err
			}
			cmds.PrintData("%s\n", nodeStopped)
			return nil
		}),
	}
}

// ignoreRepeatedSIGTERM keeps a second SIGTERM from ending an orderly stop. Slurm sends SIGTERM at
// both the start and the end of a preemption's grace time.
func ignoreRepeatedSIGTERM(ctx context.Context) {
	context.AfterFunc(ctx, func() { signal.Ignore(syscall.SIGTERM) })
}

func (cmds *Commands) runNode(ctx context.Context, dir stateDir, slotArg []string) error {
	cfg := agent.DefaultConfig()
	cfg.Devices = "none"
	var slot int
	var err error
	if len(slotArg) == 0 {
		slot, err = cmds.applyGrant(&cfg)
	} else if slot, err = strconv.Atoi(slotArg[0]); err != nil {
		err = cmdutil.InvalidInputf("invalid slot %q: must be a number", slotArg[0])
	}
	if err != nil {
		return err
	}
	host, _ := os.Hostname()
	host = cmp.Or(cmds.Getenv("SLURMD_NODENAME"), host)
	if _, err := os.Stat(dir.lockDir()); err != nil {
		return cmdutil.InvalidInputf("node %s cannot read the state directory: %w", host, err).Hint("set --state-dir to a directory on a filesystem that all nodes share")
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	start := make(chan nodeMessage, 1)
	go func() {
		defer stop()
		cmds.followMessages(ctx, dir, slot, start)
	}()
	var m nodeMessage
	select {
	case m = <-start:
	case <-ctx.Done():
		return nil
	}
	go cmds.exitOnLockLoss(context.WithoutCancel(ctx), m.Lock)

	if cfg.Log, err = dir.openLog(fmt.Sprintf("agent-%d", slot)); err != nil {
		return err
	}
	// The slot keeps the name unique when hosts change slots between allocations.
	cfg.Name = fmt.Sprintf("%.50s.%d", nodestatus.NodeNameFromHostname(host), slot)
	cfg.DataDir, cfg.PortableDataDir, cfg.SharedDir, cfg.LogStore = dir.slotDir(slot), true, dir.sharedDir(), dir.logStore()
	cfg.Listen, cfg.Join, cfg.Token, cfg.Gossip = ":0", []string{m.Server}, m.Token, false
	cfg.Labels = map[string]string{slotLabel: strconv.Itoa(slot), lockLabel: strconv.Itoa(m.Lock.Number)}
	cfg.MountDirs = []*pb.HostFolder{{Path: "/"}} // a single-user cluster allows any mount that the user can read
	cfg.TrustedQueues = m.TrustedQueues
	cfg.Version = cmds.Version()
	return cmds.RunAgent(ctx, cfg, m.SignalWindow)
}

// applyGrant limits the agent to the resources of this job step, and returns the agent's slot.
func (cmds *Commands) applyGrant(cfg *agent.Config) (slot int, err error) {
	grant, err := CurrentGrant(cmds.Getenv)
	if err != nil {
		return 0, err
	}
	cfg.CPUMilli = int64(grant.CPUs) * 1000
	cfg.MemoryBytes = grant.MemoryBytes - min(grant.MemoryBytes/10, maxMemoryReserve)
	if grant.MissingGPUs > 0 {
		cmds.Eprintf("warning: srun withheld %d of the batch node's GPUs from the agent; request the GPUs with --gpus-per-node\n", grant.MissingGPUs)
	}
	if grant.GPUs == 0 {
		return grant.NodeIndex, nil
	}
	if cmds.Getenv(nvidia.VisibleDevicesEnvVar) == "" && cmds.Getenv(sysfs.AMDVisibleDevicesEnvVar) == "" {
		cmds.Eprintf("warning: slot %d offers no GPUs, because Slurm set neither CUDA_VISIBLE_DEVICES nor ROCR_VISIBLE_DEVICES\n", grant.NodeIndex)
		return grant.NodeIndex, nil
	}
	// Without a vendor's variable, the agent would offer all of that vendor's GPUs. An empty value
	// selects no GPUs.
	for _, name := range []string{nvidia.VisibleDevicesEnvVar, sysfs.AMDVisibleDevicesEnvVar} {
		if err := os.Setenv(name, cmds.Getenv(name)); err != nil {
			return 0, err
		}
	}
	cfg.Devices = ""
	return grant.NodeIndex, nil
}

// followMessages passes on the message that starts the slot. It returns when the agent must
// exit, which includes the end of the input.
func (cmds *Commands) followMessages(ctx context.Context, dir stateDir, slot int, start chan<- nodeMessage) {
	for input := json.NewDecoder(cmds.In); ; {
		var m nodeMessage
		if input.Decode(&m) != nil {
			return
		}
		if start != nil && slices.Contains(m.Start, slot) {
			start <- m
			start = nil
		}
		if m.StopWithin > 0 {
			// The notice fails if the agent is not running. The agent logs an incomplete drain.
			now := time.Now()
			if departure.Announce(dir.slotDir(slot), departure.Notice{Announced: now, Deadline: now.Add(m.StopWithin), Reason: "the Slurm allocation is ending"}) == nil {
				_, _ = departure.Wait(ctx, dir.slotDir(slot))
			}
			return
		}
	}
}
