// Package nomad runs a HashiCorp Nomad cluster on loopback and submits short batch jobs, as a
// baseline for llmos. The control-path and long-queue benchmarks use it. The caller supplies the
// Nomad binary.
//
// Nomad runs with its default timing and without TLS. Tasks use raw_exec, the driver with the least
// isolation. Cloud, Docker and Consul discovery and update checks are disabled, so that the cluster
// contacts nothing outside itself.
package nomad

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"llmos/test/harness/rig"
)

const (
	pollInterval     = 50 * time.Millisecond
	stopGrace        = 10 * time.Second
	maxResponseBytes = 64 << 20
)

// Cluster is a running Nomad cluster.
type Cluster struct {
	dir    string
	agents []*exec.Cmd
	http   string           // base URL of the first server
	consul *httptest.Server // stub that returns 404, so that Nomad does not contact the host's Consul
	client *http.Client
	jobs   atomic.Int64
}

// Start runs Nomad servers and clients from the binary program, with their data in dir. It returns
// when all clients are ready.
func Start(ctx context.Context, program, dir string, servers, clients int) (*Cluster, error) {
	c := &Cluster{dir: dir, client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}}, consul: httptest.NewServer(http.NotFoundHandler())}
	if err := c.start(ctx, program, dir, servers, clients); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context, program, dir string, servers, clients int) error {
	type ports struct{ HTTP, RPC, Serf int }
	all := make([]ports, servers+clients)
	var rpc, serf []string
	for i := range all {
		for _, port := range []*int{&all[i].HTTP, &all[i].RPC, &all[i].Serf} {
			var err error
			if *port, err = rig.FreePort(); err != nil {
				return err
			}
		}
		if i < servers {
			rpc, serf = append(rpc, fmt.Sprintf("127.0.0.1:%d", all[i].RPC)), append(serf, fmt.Sprintf("127.0.0.1:%d", all[i].Serf))
		}
	}
	c.http = fmt.Sprintf("http://127.0.0.1:%d", all[0].HTTP)
	for i, p := range all {
		name := fmt.Sprintf("nomad%d", i+1)
		local := map[string]string{"http": "127.0.0.1", "rpc": "127.0.0.1", "serf": "127.0.0.1"}
		config := map[string]any{"name": name, "bind_addr": "127.0.0.1", "advertise": local, "data_dir": filepath.Join(dir, name), "log_level": "ERROR",
			"disable_update_check": true, "consul": []any{map[string]any{"address": c.consul.Listener.Addr().String(), "auto_advertise": false,
				"server_auto_join": false, "client_auto_join": false}}, "ports": map[string]int{"http": p.HTTP, "rpc": p.RPC, "serf": p.Serf}}
		if i < servers {
			config["server"] = map[string]any{"enabled": true, "bootstrap_expect": servers, "server_join": map[string]any{"retry_join": serf}}
		} else {
			config["client"] = map[string]any{"enabled": true, "servers": rpc, "network_interface": "lo", "options": map[string]string{
				"driver.allowlist": "raw_exec", "fingerprint.allowlist": "arch,cgroup,cpu,host,memory,network,nomad,signal,storage"}}
			config["plugin"] = []any{map[string]any{"raw_exec": []any{map[string]any{"config": []any{map[string]any{"enabled": true}}}}}}
		}
		if err := c.startAgent(program, dir, name, config); err != nil {
			return err
		}
	}
	return c.waitFor(ctx, "its clients are not ready", func() (bool, error) {
		var nodes []struct{ Status string }
		err := c.callAPI(ctx, http.MethodGet, "/v1/nodes", nil, &nodes)
		ready := 0
		for _, n := range nodes {
			if n.Status == "ready" {
				ready++
			}
		}
		return err == nil && ready == clients, nil // errors are expected until a leader is elected
	})
}

func (c *Cluster) startAgent(program, dir, name string, config any) error {
	text, err := json.Marshal(config)
	if err != nil {
		return err
	}
	file := filepath.Join(dir, name+".json")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return err
	}
	log, err := os.Create(filepath.Join(dir, name+".log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(program, "agent", "-config="+file)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start Nomad: %w", err)
	}
	c.agents = append(c.agents, cmd)
	return nil
}

// PIDs returns the process IDs of the Nomad agents, excluding their child processes.
func (c *Cluster) PIDs() (pids []int) {
	for _, a := range c.agents {
		pids = append(pids, a.Process.Pid)
	}
	return pids
}

// Register submits single-task jobs over conns concurrent connections and returns the common prefix
// of the job IDs.
func (c *Cluster) Register(ctx context.Context, jobs, conns int, command string) (prefix string, err error) {
	prefix = fmt.Sprintf("round%d-", c.jobs.Add(1))
	errs := make([]error, conns)
	var next atomic.Int64
	var running sync.WaitGroup
	for i := range conns {
		running.Go(func() {
			for n := next.Add(1); n <= int64(jobs) && errs[i] == nil; n = next.Add(1) {
				errs[i] = c.callAPI(ctx, http.MethodPut, "/v1/jobs", map[string]any{"Job": batchJob(fmt.Sprintf("%s%d", prefix, n), command)}, nil)
			}
		})
	}
	running.Wait()
	return prefix, errors.Join(errs...)
}

// Run submits jobs and returns the time until all of the jobs have succeeded.
func (c *Cluster) Run(ctx context.Context, jobs, conns int, command string) (time.Duration, error) {
	began := time.Now()
	prefix, err := c.Register(ctx, jobs, conns, command)
	if err != nil {
		return 0, err
	}
	err = c.waitFor(ctx, "its jobs have not ended", func() (bool, error) {
		var list []struct {
			Status     string
			JobSummary struct {
				Summary map[string]struct{ Complete, Failed, Lost int }
			}
		}
		if err := c.callAPI(ctx, http.MethodGet, "/v1/jobs?prefix="+prefix, nil, &list); err != nil {
			return false, err
		}
		done := 0
		for _, j := range list {
			if s := j.JobSummary.Summary["group"]; s.Failed+s.Lost > 0 {
				return false, fmt.Errorf("a job of Nomad's failed")
			} else if j.Status == "dead" && s.Complete == 1 {
				done++
			}
		}
		return done == jobs, nil
	})
	return time.Since(began), err
}

// batchJob returns the definition of a batch job with one task.
func batchJob(id, command string) map[string]any {
	task := map[string]any{"Name": "task", "Driver": "raw_exec", "Config": map[string]any{"command": command}, "Resources": map[string]any{"CPU": 10, "MemoryMB": 10},
		"LogConfig": map[string]int{"MaxFiles": 1, "MaxFileSizeMB": 1}}
	return map[string]any{"ID": id, "Name": id, "Type": "batch", "Datacenters": []string{"*"}, "TaskGroups": []any{map[string]any{
		"Name": "group", "Count": 1, "EphemeralDisk": map[string]any{"SizeMB": 10}, "Tasks": []any{task}}}}
}

// waitFor polls f until f returns true or an error, or ctx is done.
func (c *Cluster) waitFor(ctx context.Context, lacks string, f func() (bool, error)) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		if done, err := f(); done || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for Nomad: %s: %w", lacks, ctx.Err())
		case <-tick.C:
		}
	}
}

func (c *Cluster) callAPI(ctx context.Context, method, path string, body, answer any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, method, c.http+path, bytes.NewReader(text))
	if err != nil {
		return err
	}
	response, err := c.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	said, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes))
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("ask Nomad: %s: %s", response.Status, strings.TrimSpace(string(said)))
	}
	if err != nil || answer == nil {
		return err
	}
	return json.Unmarshal(said, answer)
}

// Close stops the cluster. Clients stop first, so that they can stop their tasks. Close also
// unmounts the file systems that Nomad leaves in the directories of finished tasks.
func (c *Cluster) Close() {
	for i := len(c.agents) - 1; i >= 0; i-- {
		a := c.agents[i]
		_ = a.Process.Signal(syscall.SIGINT)
		late := time.AfterFunc(stopGrace, func() { _ = a.Process.Kill() })
		_ = a.Wait()
		late.Stop()
	}
	c.consul.Close()
	table, _ := os.ReadFile("/proc/self/mounts")
	for line := range strings.Lines(string(table)) {
		if fields := strings.Fields(line); len(fields) > 1 && strings.HasPrefix(fields[1], c.dir+"/") {
			_ = syscall.Unmount(fields[1], 0)
		}
	}
}
