// Command agent measures the overhead of an agent that supervises many idle tasks: the CPU time and
// memory of the agent and of the per-task shims. It starts one server and one agent as real
// processes and prints a line of JSON at the end. It has no pass or fail threshold. Run it with
// `make bench-agent`.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// clockTick is the unit of CPU time in /proc.
const clockTick = 10 * time.Millisecond

type options struct {
	bin    string
	tasks  int
	probe  time.Duration
	settle time.Duration
	watch  time.Duration
}

// results holds the measurements. The JSON names include the units. Shim memory is the proportional
// set size (PSS).
type results struct {
	Tasks         int     `json:"tasks"`
	ProbeSeconds  float64 `json:"probe_s"`
	AgentCPU      float64 `json:"agent_cpu_pct"`
	AgentRSS      float64 `json:"agent_rss_mib"`
	AgentPeak     float64 `json:"agent_peak_mib"`
	ShimsCPU      float64 `json:"shims_cpu_pct"`
	ShimPSS       float64 `json:"shim_pss_mib_each"`
	AgentIdleCPU  float64 `json:"agent_without_tasks_cpu_pct"`
	StartSeconds  float64 `json:"start_all_s"`
	WatchedSecond float64 `json:"watched_s"`
}

func main() {
	if len(os.Args) == 2 && os.Args[1] == "replica" {
		runReplica()
	}
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
	flag.IntVar(&o.tasks, "tasks", 200, "idle tasks")
	flag.DurationVar(&o.probe, "probe", 0, "make the tasks replicas of a service, each asked by HTTP so often; 0: they are no replicas")
	flag.DurationVar(&o.settle, "settle", 15*time.Second, "how long to wait before each measurement")
	flag.DurationVar(&o.watch, "watch", 60*time.Second, "how long to measure")
	flag.Parse()
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "bench-agent:", err)
		os.Exit(1)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, end, err := rig.StartTemp(ctx, o.bin, rig.Config{Servers: 1, Agents: 1, Devices: "none"})
	if err != nil {
		return err
	}
	defer end()
	agent := cluster.Agents[0]
	defer agent.KillHost()
	f := results{Tasks: o.tasks, ProbeSeconds: o.probe.Seconds(), WatchedSecond: o.watch.Seconds()}
	if err := ctxtime.Sleep(ctx, o.settle); err != nil {
		return err
	}
	if f.AgentIdleCPU, _, err = measureCPU(ctx, o.watch/2, []int{agent.Pid()}, nil); err != nil {
		return err
	}
	began := time.Now()
	if err := startTasks(ctx, cluster, o); err != nil {
		return err
	}
	f.StartSeconds = time.Since(began).Seconds()
	if err := ctxtime.Sleep(ctx, o.settle); err != nil {
		return err
	}
	shims := shimsOf(agent)
	if f.AgentCPU, f.ShimsCPU, err = measureCPU(ctx, o.watch, []int{agent.Pid()}, shims); err != nil {
		return err
	}
	f.AgentRSS, f.AgentPeak = statusMiB(agent.Pid(), "VmRSS:"), statusMiB(agent.Pid(), "VmHWM:")
	for _, pid := range shims {
		f.ShimPSS += pssMiB(pid) / float64(len(shims))
	}
	fmt.Printf("%d idle tasks: agent %.2f %% of one CPU, %.1f MiB (peak %.1f); %d shims %.2f %% together, %.1f MiB each\n",
		o.tasks, f.AgentCPU, f.AgentRSS, f.AgentPeak, len(shims), f.ShimsCPU, f.ShimPSS)
	line, err := json.Marshal(f)
	if err != nil {
		return err
	}
	fmt.Println(string(line))
	return nil
}

// startTasks submits one job and waits until all tasks are running or all replicas are ready.
func startTasks(ctx context.Context, cluster *rig.Cluster, o options) error {
	c, err := cluster.Client()
	if err != nil {
		return err
	}
	defer c.Close()
	spec := &pb.JobSpec{Name: "idle", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, Roles: []*pb.RoleSpec{{Name: "worker",
		Count: int32(o.tasks), Command: []string{"sleep", "86400"}, Resources: &pb.Resources{CpuMilli: 1, MemoryBytes: 4 << 20}}}}
	if o.probe > 0 {
		if spec, err = serviceSpec(o); err != nil {
			return err
		}
	}
	answer, err := c.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: "bench-agent", Spec: spec})
	if err != nil {
		return err
	}
	api := pb.NewClusterServiceClient(c)
	return wait.Poll(ctx, func() error {
		v, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: answer.JobId})
		if err != nil {
			return wait.Permanent(err)
		}
		running := int(v.Service.GetReady())
		for _, t := range v.Tasks {
			if t.State == pb.TaskState_TASK_STATE_RUNNING {
				running++
			}
		}
		if running == o.tasks {
			return nil
		}
		if s := v.Job.GetState(); s != pb.JobState_JOB_STATE_PENDING && s != pb.JobState_JOB_STATE_RUNNING {
			return wait.Permanent(fmt.Errorf("the job is %s: %s", s, v.Job.GetReason()))
		}
		return fmt.Errorf("%d tasks are running, want %d", running, o.tasks)
	})
}

// shimsOf returns the PIDs of the agent's shims that have a task.
func shimsOf(agent *rig.Process) (shims []int) {
	for _, pid := range agent.Children() {
		cmdline, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if err == nil && strings.Contains(string(cmdline), "\x00shim\x00") {
			shims = append(shims, pid)
		}
	}
	return shims
}

// measureCPU returns the CPU usage of two sets of processes over d, as a percentage of one CPU.
func measureCPU(ctx context.Context, d time.Duration, a, b []int) (aPercent, bPercent float64, err error) {
	began, a0, b0 := time.Now(), cpuTicks(a), cpuTicks(b)
	if err := ctxtime.Sleep(ctx, d); err != nil {
		return 0, 0, err
	}
	passed := time.Since(began)
	percent := func(n int64) float64 { return 100 * float64(time.Duration(n)*clockTick) / float64(passed) }
	return percent(cpuTicks(a) - a0), percent(cpuTicks(b) - b0), nil
}

func cpuTicks(pids []int) (sum int64) {
	for _, pid := range pids {
		data, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			continue
		}
		fields := strings.Fields(string(data[strings.LastIndexByte(string(data), ')')+1:]))
		user, _ := strconv.ParseInt(fields[11], 10, 64)
		system, _ := strconv.ParseInt(fields[12], 10, 64)
		sum += user + system
	}
	return sum
}

// statusMiB returns a size field of /proc/PID/status in MiB.
func statusMiB(pid int, key string) float64 {
	return readSizeMiB(fmt.Sprintf("/proc/%d/status", pid), key)
}

func pssMiB(pid int) float64 { return readSizeMiB(fmt.Sprintf("/proc/%d/smaps_rollup", pid), "Pss:") }

func readSizeMiB(path, key string) float64 {
	data, err := os.ReadFile(path)
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(data)) {
		if value, found := strings.CutPrefix(line, key); found {
			kib, _ := strconv.ParseFloat(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 64)
			return kib / 1024
		}
	}
	return 0
}
