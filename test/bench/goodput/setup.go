package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/goodput/model"
	"llmos/test/harness/rig"
)

const (
	agents = 4
	grace  = 2 * time.Second
)

// setup is a configuration under test: an llmos binary and the fault-tolerance settings of the job.
type setup struct {
	name, bin, description string
	configureJob           func(spec *pb.JobSpec, save time.Duration)
}

func configureRestart(spec *pb.JobSpec, save time.Duration) {
	spec.Checkpoint.MemoryEveryMs = save.Milliseconds()
	spec.Roles[0].Resources.MemoryBytes *= 2 // in-memory checkpoints count toward the task's memory
	configureDetection(spec)
}

// configureDetection enables the fast detection of hung ranks and lost hosts.
func configureDetection(spec *pb.JobSpec) {
	spec.HungAfterMs = model.HungAfter * 1000
	spec.Lease = pb.LeaseMode_LEASE_MODE_ACT
}

// configurePath saves to a directory on disk that llmos restores, as a training framework needs.
func configurePath(spec *pb.JobSpec, _ time.Duration) {
	spec.Checkpoint.Path = cmp.Or(spec.Checkpoint.Path, "out") // charlm sets its own path
	configureDetection(spec)
}

func configureReplace(spec *pb.JobSpec, save time.Duration) {
	configureRestart(spec, save)
	spec.OnFailure = pb.OnFailure_ON_FAILURE_REPLACE
}

func configureSpare(spec *pb.JobSpec, save time.Duration) {
	configureReplace(spec, save)
	spec.Spares = 1
}

// selectedSetups returns the setups that the options select.
func (o options) selectedSetups(ctx context.Context) ([]setup, error) {
	const (
		restartSettings = " with hung_after: 10s, lease: act, checkpoints in memory"
		pathSettings    = " with hung_after: 10s, lease: act, checkpoints on disk in checkpoint.path"
	)
	all := []setup{
		{model.Restart, o.bin, "this tree" + restartSettings, configureRestart},
		{model.Replace, o.bin, "this tree" + restartSettings + ", on_failure: replace", configureReplace},
		{model.Spare, o.bin, "this tree" + restartSettings + ", on_failure: replace, spares: 1", configureSpare},
		{"path", o.bin, "this tree" + pathSettings, configurePath},
	}
	var optional []setup // not run by default, because the first release lacks their settings
	if o.base != "" {
		dir, err := buildCommit(ctx, o.base)
		if err != nil {
			return nil, err
		}
		program := "the program of " + o.base
		all = append(all, setup{model.Release, dir, program, func(*pb.JobSpec, time.Duration) {}})
		optional = []setup{
			{"base-restart", dir, program + restartSettings, configureRestart},
			{"base-path", dir, program + pathSettings, configurePath},
		}
	}
	if o.setups == "" {
		return all, nil
	}
	all = append(all, optional...)
	var chosen []setup
	for name := range strings.SplitSeq(o.setups, ",") {
		i := slices.IndexFunc(all, func(s setup) bool { return s.name == name })
		if i < 0 {
			return nil, fmt.Errorf("-setups: there is no %q; there are restart, replace, spare, path and, with -base, release, base-restart and base-path", name)
		}
		chosen = append(chosen, all[i])
	}
	return chosen, nil
}

// buildCommit builds llmos at the named commit and returns the directory of the binary.
func buildCommit(ctx context.Context, name string) (folder string, err error) {
	root, err := rig.Root()
	if err != nil {
		return "", err
	}
	c, err := rig.FindCommit(ctx, root, name)
	if err != nil {
		return "", err
	}
	return c.BinDir(ctx, rig.BuildConfig{Name: "goodput", Packages: []string{"./cmd/llmos"}})
}

// cluster is a local cluster whose simulated devices support fault injection.
type cluster struct {
	*rig.Cluster
	scriptDir string // directory with one device script per host
	stop      func()
}

func startCluster(ctx context.Context, bin string) (c *cluster, err error) {
	c = &cluster{}
	if c.scriptDir, err = os.MkdirTemp("", "goodput-devices"); err != nil {
		return nil, err
	}
	var scriptErr error
	started, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: agents, NoSharedDir: true, AgentArgs: func(i int) []string {
		name := fmt.Sprintf("agent%d", i+1)
		scriptErr = errors.Join(scriptErr, c.writeDeviceScript(name, ""))
		return []string{"--devices", c.deviceScriptPath(name)}
	}})
	if err != nil {
		return nil, errors.Join(scriptErr, err, os.RemoveAll(c.scriptDir))
	}
	c.Cluster, c.stop = started, func() { end(); _ = os.RemoveAll(c.scriptDir) }
	return c, nil
}

func (c *cluster) deviceScriptPath(host string) string {
	return filepath.Join(c.scriptDir, host+".yaml")
}

// writeDeviceScript atomically writes the script that defines a host's two simulated devices and
// their faults.
func (c *cluster) writeDeviceScript(host, faults string) error {
	path := c.deviceScriptPath(host)
	if err := os.WriteFile(path+".new", []byte("devices: [{model: H100-80GB, count: 2}]\n"+faults), 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
