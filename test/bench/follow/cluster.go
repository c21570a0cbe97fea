package main

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
	"llmos/test/harness/wait"
)

const (
	stepTimeout = 10 * time.Minute
	tick        = 10 * time.Millisecond // unit of rig.Process.CPUTicks
)

// trainer copies each version from $0 into its checkpoint directory, and finishes the save on request.
const trainer = `cd $LLMOS_CHECKPOINT_DIR; for n in $(seq 1000); do
  until [ -e $0/copy-$n ]; do sleep 0.1; done; rm -rf step-$((n-2)); mkdir .tmp; cp $0/model/* .tmp; touch $0/copied-$n
  until [ -e $0/save-$n ]; do sleep 0.01; done; mv .tmp step-$n
done; sleep 1h`

// cluster has a trainer on its first agent, and a replica on each other agent.
type cluster struct {
	*rig.Cluster
	api   *client.Client
	files string   // directory that the trainer reads
	addrs []string // of the replicas
	close func()
}

func hostName(kind string, i int) string { return kind + strconv.Itoa(i) }

// startCluster starts the trainer, and replicas that serve model. Each replica's node receives at most 1 Gbit/s.
func startCluster(ctx context.Context, bin string, m model) (c *cluster, err error) {
	hosts := []wires.Host{{Name: hostName("server", 0), IP: "10.77.0.2"}}
	for i := range 1 + replicas {
		hosts = append(hosts, wires.Host{Name: hostName("agent", i), IP: fmt.Sprintf("10.77.0.%d", 10+i)})
	}
	if _, err := wires.New(hosts); err != nil {
		return nil, err
	}
	c = &cluster{}
	c.Cluster, c.close, err = rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 1 + replicas, NoSharedDir: true, Devices: "1xH100-80GB",
		AgentArgs: func(int) []string { return []string{"--user", "nobody", "--no-gossip"} }, // without gossip, agents send no bandwidth probes
		Host: func(kind string, i int) ([]string, string) {
			return wires.CommandPrefix(hostName(kind, i)), hosts[slices.IndexFunc(hosts, func(h wires.Host) bool { return h.Name == hostName(kind, i) })].IP
		}})
	if err != nil {
		return nil, err
	}
	if err = c.deploy(ctx, m); err == nil {
		for _, h := range hosts[2:] {
			err = errors.Join(err, exec.Command("tc", "qdisc", "add", "dev", h.Name, "root", "tbf", "rate", "1gbit", "burst", "1mb", "latency", "50ms").Run())
		}
	}
	if err != nil {
		c.close()
	}
	return c, err
}

func (c *cluster) deploy(ctx context.Context, m model) (err error) {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	c.files = filepath.Join(c.Dir, "files")
	service := fmt.Sprintf(`{name: policy, workdir: /, command: [%q, -engine], inputs: [base], resources: {gpus: 1},
  service: {replicas: %d, weights: {follow: train, initial: base, reload: /reload, update: together}}}`, self, replicas)
	job := fmt.Sprintf(`{name: train, command: [sh, -c, %q, %q], inputs: [base], where: node = agent1, resources: {gpus: 1}, checkpoint: {path: out, keep: 1, copies: 1}}`, trainer, c.files)
	if err := errors.Join(os.Chmod(c.Dir, 0o755), os.MkdirAll(c.files+"/model", 0o755), os.Chmod(c.files, 0o777), c.writeModel(m),
		os.WriteFile(c.files+"/train.yaml", []byte(job), 0o644), os.WriteFile(c.files+"/policy.yaml", []byte(service), 0o644)); err != nil {
		return err
	}
	for _, args := range [][]string{{"data", "push", c.files + "/model", "base"}, {"run", c.files + "/train.yaml"}, {"serve", c.files + "/policy.yaml"}} {
		if _, err := c.Run(ctx, args...); err != nil {
			return err
		}
	}
	if c.api, err = c.Client(); err != nil {
		return err
	}
	return c.waitForVersion(ctx, 0)
}

// waitForVersion waits until all replicas serve a version, and records their addresses.
func (c *cluster) waitForVersion(ctx context.Context, version int) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	reached := false
	err := c.api.WatchRoutes(ctx, func(routes *pb.ServiceRoutes) {
		var addrs []string
		for _, r := range routes.GetRoutes() {
			for _, e := range r.Endpoints {
				if e.Ready && e.Weights.GetNumber() == int64(version) {
					addrs = append(addrs, e.Addr)
				}
			}
		}
		if len(addrs) == replicas {
			c.addrs, reached = addrs, true
			cancel()
		}
	})
	if reached {
		return nil
	}
	return err
}

// writeModel replaces the files that the trainer copies.
func (c *cluster) writeModel(m model) error {
	for i, data := range m {
		f, err := os.OpenFile(filepath.Join(c.files, "model", fileName(i)), os.O_WRONLY|os.O_CREATE, 0o644)
		if err != nil {
			return err
		}
		_, err = f.Write(data)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// measure makes the trainer save m, and checks that the replicas serve exactly those bytes.
func (c *cluster) measure(ctx context.Context, version int, m model) (cost, error) {
	marker := func(name string) string { return fmt.Sprintf("%s/%s-%d", c.files, name, version) }
	if err := c.writeModel(m); err != nil {
		return cost{}, err
	}
	if err := os.WriteFile(marker("copy"), nil, 0o644); err != nil {
		return cost{}, err
	}
	copying, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := wait.Poll(copying, func() error { _, err := os.Stat(marker("copied")); return err }); err != nil {
		return cost{}, err
	}
	syscall.Sync() // the earlier steps must not keep the disk busy
	before := c.counters()
	start := time.Now()
	if err := os.WriteFile(marker("save"), nil, 0o644); err != nil {
		return cost{}, err
	}
	if err := c.waitForVersion(ctx, version); err != nil {
		return cost{}, err
	}
	wall := time.Since(start)
	syscall.Sync() // the nodes' syncs count as CPU time, and must not slow the other methods
	after := c.counters()
	own := cost{bytes: (after.bytes - before.bytes) / replicas, cpu: after.cpu - before.cpu, wall: wall}
	return own, c.checkReplicas(ctx, m)
}

func (c *cluster) checkReplicas(ctx context.Context, m model) error {
	var want uint32
	for _, data := range m {
		want = crc32.Update(want, crc32.IEEETable, data)
	}
	for _, addr := range c.addrs {
		duringPause, err := callEngine(ctx, addr, "/pause", nil)
		if err != nil {
			return err
		}
		if duringPause > maxControlBytes {
			return fmt.Errorf("a node received %d bytes while its engine was paused; the limit is %d", duringPause, maxControlBytes)
		}
		got, err := callEngine(ctx, addr, "/checksum", nil)
		if err != nil {
			return err
		}
		if got != int64(want) {
			return fmt.Errorf("the weights of replica %s differ from the trainer's", addr)
		}
	}
	return nil
}

// counters returns the CPU time of the server and the agents, and the bytes that the replicas' nodes have received.
func (c *cluster) counters() (total cost) {
	for _, p := range slices.Concat(c.Servers, c.Agents) {
		total.cpu += time.Duration(p.CPUTicks()) * tick
	}
	for i := range replicas {
		_, sent, _ := wires.Counters(os.Getpid(), hostName("agent", 1+i))
		total.bytes += sent
	}
	return total
}
