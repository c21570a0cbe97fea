package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
	"llmos/test/harness/wait"
)

const (
	stepTimeout = 5 * time.Minute
	// The network is idle if no node receives more than maxIdleBytes within idleTime.
	idleTime     = 1500 * time.Millisecond
	maxIdleBytes = 64 << 10
	maxNodes     = 100
)

// cluster is the cluster for one node count.
type cluster struct {
	*rig.Cluster
	api        *client.Client
	hosts      []wires.Host // of the agents
	shardBytes int64
	results    []result
	close      func()
}

// hostCount counts one server and the agents of three jobs. The last job has half as many ranks.
func hostCount(nodes int) int { return 1 + 2*nodes + nodes/2 }

// createHosts creates enough hosts for the given node count.
func createHosts(nodes int) (hosts []wires.Host, err error) {
	if nodes > maxNodes {
		return nil, fmt.Errorf("-nodes: the virtual network has addresses for at most %d nodes", maxNodes)
	}
	for i := range hostCount(nodes) {
		hosts = append(hosts, wires.Host{Name: fmt.Sprintf("host%d", i), IP: fmt.Sprintf("10.77.0.%d", 2+i)})
	}
	_, err = wires.New(hosts)
	return hosts, err
}

// startCluster starts a server on the first host, and an agent on each other host.
func startCluster(ctx context.Context, bin string, hosts []wires.Host, shardBytes int64) (*cluster, error) {
	c := &cluster{hosts: hosts[1:], shardBytes: shardBytes}
	config := rig.Config{
		Servers: 1, Agents: len(c.hosts), NoSharedDir: true, Devices: "1xH100-80GB",
		// An agent without gossip requests no bandwidth probes, each of which would add up to 32 MiB.
		AgentArgs: func(int) []string { return []string{"--user", "nobody", "--no-gossip"} },
		Host: func(kind string, i int) ([]string, string) {
			host := hosts[0]
			if kind == "agent" {
				host = c.hosts[i]
			}
			return wires.CommandPrefix(host.Name), host.IP
		},
	}
	started, end, err := rig.StartTemp(ctx, bin, config)
	if err != nil {
		return nil, err
	}
	c.Cluster = started
	if c.api, err = c.Client(); err != nil {
		end()
		return nil, err
	}
	c.close = func() {
		c.api.Close()
		c.Close()
		_ = syscall.Unmount(c.Dir, syscall.MNT_DETACH) // with the mounts of the killed tasks
		end()
	}
	// The directory becomes a mount, so that close can detach all mounts below it in one call.
	err = errors.Join(os.Chmod(c.Dir, 0o755), syscall.Mount(c.Dir, c.Dir, "", syscall.MS_BIND, ""))
	if err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

// traffic runs action, and returns the bytes that each agent's node receives until the network is idle.
func (c *cluster) traffic(ctx context.Context, action func(context.Context) error) ([]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	before, err := c.receivedSince(nil)
	if err != nil {
		return nil, err
	}
	if err := action(ctx); err != nil {
		return nil, err
	}
	if err := wait.Poll(ctx, func() error { return c.checkIdle(ctx) }); err != nil {
		return nil, err
	}
	return c.receivedSince(before)
}

func (c *cluster) checkIdle(ctx context.Context) error {
	before, err := c.receivedSince(nil)
	if err != nil {
		return err
	}
	if err := ctxtime.Sleep(ctx, idleTime); err != nil {
		return err
	}
	received, err := c.receivedSince(before)
	if err != nil {
		return err
	}
	for i, n := range received {
		if n > maxIdleBytes {
			return fmt.Errorf("%s still receives data", c.Agents[i].Name)
		}
	}
	list, err := c.api.ListTransfers(ctx, &pb.ListTransfersRequest{})
	if len(list.GetTransfers()) > 0 {
		return fmt.Errorf("a transfer is pending: %v", list.Transfers[0])
	}
	return err
}

// receivedSince returns the bytes that each agent's node has received, less an earlier result if that is not nil.
func (c *cluster) receivedSince(earlier []int64) ([]int64, error) {
	received := make([]int64, len(c.hosts))
	for i, agent := range c.Agents {
		n, _, err := wires.Counters(agent.Pid(), "eth0")
		if err != nil {
			return nil, fmt.Errorf("%s: %w", agent.Name, err)
		}
		received[i] = n
		if earlier != nil {
			received[i] -= earlier[i]
		}
	}
	return received, nil
}

// diskUse returns the allocated bytes of an agent's data directory. A file with several links counts once.
func (c *cluster) diskUse(agent *rig.Process) (total int64, err error) {
	// A bind mount omits the mounts below it, so the walk finds the files on the disk and no on-demand files.
	view := filepath.Join(c.Dir, "view")
	if err := os.MkdirAll(view, 0o700); err != nil {
		return 0, err
	}
	if err := syscall.Mount(agent.DataDir, view, "", syscall.MS_BIND, ""); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, syscall.Unmount(view, syscall.MNT_DETACH)) }()
	seen := map[uint64]bool{}
	err = filepath.WalkDir(view, func(path string, _ fs.DirEntry, err error) error {
		var stat syscall.Stat_t
		if err == nil {
			err = syscall.Lstat(path, &stat)
		}
		if errors.Is(err, fs.ErrNotExist) { // the agent has deleted the file
			return nil
		}
		if !seen[stat.Ino] {
			seen[stat.Ino] = true
			total += stat.Blocks * 512
		}
		return err
	})
	return total, err
}
