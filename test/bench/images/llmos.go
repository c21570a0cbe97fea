package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
)

// cluster has one server, and agents that have no container runtime.
type cluster struct {
	*rig.Cluster
	profilers sync.WaitGroup
}

func startCluster(ctx context.Context, agents int) (*cluster, func(), error) {
	config := rig.Config{
		Servers: 1, Agents: agents, NoSharedDir: true, Devices: "none",
		// An agent without gossip requests no bandwidth probes, which would count as received bytes.
		AgentArgs: func(int) []string {
			return []string{"--user", "nobody", "--engine", tempPath("missing.sock"), "--no-gossip"}
		},
		Host: func(kind string, i int) ([]string, string) {
			host := serverHost
			if kind == "agent" {
				host = nodeHost(i)
			}
			return wires.CommandPrefix(host.Name), host.IP
		},
	}
	started, end, err := rig.StartTemp(ctx, *bin, config)
	if err != nil {
		return nil, nil, err
	}
	return &cluster{Cluster: started}, end, os.Chmod(started.Dir, 0o755)
}

func (c *cluster) addAgents(ctx context.Context, count int) error {
	for range count {
		if _, err := c.AddAgent(ctx, len(c.Agents)); err != nil {
			return err
		}
	}
	return c.WaitReady(ctx)
}

// job returns an action that runs a command on count of the given nodes at once.
func (c *cluster) job(ctx context.Context, on []*rig.Process, count int, image string, command ...string) func() error {
	var names []string
	for _, agent := range on {
		names = append(names, agent.Name)
	}
	where := fmt.Sprintf("node in (%s)", strings.Join(names, ", "))
	spec := map[string]any{"image": image, "command": command, "where": where, "count": count, "one_per_node": true}
	spec["resources"] = map[string]int{"cpu": 1} // for the CPU weight of a Docker container
	return func() error {
		text, err := json.Marshal(spec)
		if err := errors.Join(err, os.WriteFile(tempPath("start.yaml"), text, 0o644)); err != nil {
			return err
		}
		return runCommand(c.Command(ctx, "run", "--wait", tempPath("start.yaml")))
	}
}

// profiled returns an action that also starts CPU profiles of the agents, if -profiles is set.
func (c *cluster) profiled(ctx context.Context, name string, agents []*rig.Process, action func() error) func() error {
	if *profiles == "" {
		return action
	}
	c.profilers.Wait() // an agent collects one profile at a time
	return func() error {
		for _, agent := range agents {
			file := filepath.Join(*profiles, name+"-"+agent.Name+".pprof")
			c.profilers.Go(func() {
				if _, err := c.Run(ctx, "debug", "profile", agent.Name, "--for", "40s", "--out", file); err != nil {
					fmt.Fprintln(os.Stderr, err)
				}
			})
		}
		return action()
	}
}

// saveLogs completes the profiles, and copies the agents' logs beside them.
func (c *cluster) saveLogs() error {
	if *profiles == "" {
		return nil
	}
	c.profilers.Wait()
	args := []string{"--target-directory", *profiles}
	for _, agent := range c.Agents {
		args = append(args, agent.LogFile)
	}
	return runCommand(exec.Command("cp", args...))
}

func measureLLMOS(ctx context.Context, t *testbed) (r results, err error) {
	c, end, err := startCluster(ctx, coldNode)
	if err != nil {
		return r, err
	}
	defer end()
	initial := c.Agents
	action := c.profiled(ctx, "first", initial, c.job(ctx, initial, 1, firstImage, importTorch...))
	if r.first, err = t.measure(ctx, "llmos: first start", 1, action); err != nil {
		return r, err
	}

	// A node that joins after the image has its copies receives nothing in advance.
	if err := errors.Join(t.waitIdle(ctx), c.addAgents(ctx, 1)); err != nil {
		return r, err
	}
	cold := c.Agents[coldNode:]
	action = c.profiled(ctx, "cold", cold, c.job(ctx, cold, 1, firstImage, importTorch...))
	if r.cold, err = t.measure(ctx, "llmos: later cold node", 1, action); err != nil {
		return r, err
	}
	if r.warm, err = t.measure(ctx, "llmos: warm start", warmStarts, c.job(ctx, cold, 1, firstImage, "true")); err != nil {
		return r, err
	}

	// A drained node does not import, so it receives the rebuilt image from its peers.
	if _, err := c.Run(ctx, "drain", cold[0].Name); err != nil {
		return r, err
	}
	action = c.job(ctx, initial, 1, rebuiltImage, importTorch...)
	if _, err := t.measure(ctx, "llmos: rebuilt image, with import", 1, action); err != nil {
		return r, err
	}
	if err := t.waitIdle(ctx); err != nil {
		return r, err
	}
	if _, err := c.Run(ctx, "drain", "--undo", cold[0].Name); err != nil {
		return r, err
	}
	if r.rebuilt, err = t.measure(ctx, "llmos: rebuilt image", 1, c.job(ctx, cold, 1, rebuiltImage, importTorch...)); err != nil {
		return r, err
	}

	image, command := workloadOfMany()
	if err := c.job(ctx, initial, 1, image, "true")(); err != nil { // imports the small image
		return r, err
	}
	if err := errors.Join(t.waitIdle(ctx), c.addAgents(ctx, *nodes)); err != nil {
		return r, err
	}
	many := c.Agents[firstOfMany:]
	action = c.profiled(ctx, "many", many[:1], c.job(ctx, many, *nodes, image, command...))
	if r.many, err = t.measure(ctx, fmt.Sprintf("llmos: %d cold nodes", *nodes), 1, action); err != nil {
		return r, err
	}
	r.layerSends, err = t.layerSends(nil)
	return r, errors.Join(err, c.saveLogs())
}
