package cli

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// jobView returns a view of a job with the given number of tasks, submitted secondsAgo seconds
// before noon.
func jobView(id string, state pb.JobState, tasks int, secondsAgo int64) *pb.JobView {
	v := &pb.JobView{Job: &pb.Job{Id: id, State: state, SubmittedMs: fixedNow.UnixMilli() - secondsAgo*1000, Epoch: 1,
		Spec: &pb.JobSpec{Roles: []*pb.RoleSpec{{Name: "worker", Count: int32(tasks), Resources: &pb.Resources{Gpus: 1}}}}}}
	for rank := range tasks {
		t := &pb.Task{JobId: id, Rank: int32(rank), NodeId: "n-" + string(rune('a'+rank))}
		if state == pb.JobState_JOB_STATE_RUNNING {
			t.State = pb.TaskState_TASK_STATE_RUNNING
		}
		v.Tasks = append(v.Tasks, t)
	}
	return v
}

func exampleJobs() *pb.ListJobsResponse {
	running := jobView("train-1", pb.JobState_JOB_STATE_RUNNING, 2, 95)
	running.Progress = []*pb.Progress{{Rank: 1, Step: 1}, {Rank: 0, Step: 120, Steps: 400, Values: map[string]float64{"loss": 1.8312, "tokens_per_s": 5400}}}
	wide := jobView("a-rather-long-name-for-a-job-17", pb.JobState_JOB_STATE_RUNNING, 3, 7200)
	wide.Job.Spec.Roles[0].Resources.GpuShareMilli = 250
	pending := jobView("second-1", pb.JobState_JOB_STATE_PENDING, 4, 12)
	pending.Job.Epoch, pending.Tasks = 0, nil
	pending.WaitingReason = "needs 4 devices at once on nodes that have 2 free, and that is the whole of a long explanation that goes on"
	failed := jobView("bad-3", pb.JobState_JOB_STATE_FAILED, 1, 400_000)
	failed.Job.Reason, failed.Job.Spec.Roles[0].Resources = "rank 0: exit 7", nil
	done := jobView("charlm-2", pb.JobState_JOB_STATE_SUCCEEDED, 1, 300)
	done.Job.StartedMs, done.Job.FinishedMs = done.Job.SubmittedMs+1000, done.Job.SubmittedMs+73_000
	return &pb.ListJobsResponse{Jobs: []*pb.JobView{running, wide, pending, failed, done}}
}

func exampleNodes() *pb.ListNodesResponse {
	device := func(id, model string, index int32, health pb.DeviceHealth) *pb.Device {
		return &pb.Device{Id: id, Kind: "gpu", Model: model, Index: index, Health: health}
	}
	ok := pb.DeviceHealth_DEVICE_HEALTH_OK
	stale := device("GPU-3", "A100-40GB", 0, pb.DeviceHealth_DEVICE_HEALTH_STALE)
	stale.Reason = "the prober is silent since 12:00"
	return &pb.ListNodesResponse{Nodes: []*pb.NodeView{
		{Tasks: 3, Node: &pb.Node{Id: "n-a", Name: "gpu-1", Addr: "10.0.0.1:7301", State: pb.NodeState_NODE_STATE_READY, CpuMilli: 64_000, MemoryBytes: 512 << 30,
			Devices: []*pb.Device{device("GPU-1", "H100-80GB", 0, ok), device("GPU-2", "H100-80GB", 1, ok)},
			Engine:  &pb.ContainerEngine{Kind: "docker", Version: "27.1"}},
			Account: &pb.NodeAccount{DiskCapacity: 900 << 30, DiskAllocated: 200 << 30, CpuAllocated: 2500, MemoryAllocated: 3 << 29, Devices: []*pb.DeviceAccount{{DeviceId: "GPU-1", Model: "H100-80GB", ShareAllocated: 250}, {DeviceId: "GPU-2", Model: "H100-80GB", ShareAllocated: 1000}}}},
		{Node: &pb.Node{Id: "n-b", Name: "gpu-2", Addr: "10.0.0.2:7301", State: pb.NodeState_NODE_STATE_SILENT, CpuMilli: 8000, MemoryBytes: 16 << 30,
			Devices: []*pb.Device{stale, device("GPU-4", "H100-80GB", 1, ok)}}, Account: &pb.NodeAccount{}},
		{Node: &pb.Node{Id: "n-c", Name: "cpu-1", Addr: "10.0.0.3:7301", State: pb.NodeState_NODE_STATE_LOST, CpuMilli: 4000, MemoryBytes: 8 << 30,
			Engine: &pb.ContainerEngine{Socket: "/run/docker.sock"}}, Account: &pb.NodeAccount{}}, // the container runtime is no longer available
	}}
}

func exampleClusterStatus() *pb.ClusterStatus {
	return &pb.ClusterStatus{ClusterId: "c-1", Name: "lab", LeaderId: "s-1", LeaderAddr: "10.0.0.1:7300", Term: 4, AppliedIndex: 120,
		NodesReady: 2, NodesTotal: 3, DevicesFree: 3, DevicesTotal: 4, JobsRunning: 2, JobsPending: 1,
		Servers: []*pb.ServerStatus{
			{Id: "s-1", Addr: "10.0.0.1:7300", Voter: true, Leader: true, Reachable: true, AppliedIndex: 120, Version: "1.1"},
			{Id: "s-2", Addr: "10.0.0.2:7300", Voter: true, Reachable: true, AppliedIndex: 119, Version: "1.0"},
			{Id: "s-3", Addr: "10.0.0.3:7300"}},
		Upgrade: &pb.Upgrade{StateVersion: 5, StateVersionNext: 5, RaiseInMs: -1, WaitsFor: "server s-3 at 10.0.0.3:7300 is unreachable and may run an older llmos version"}}
}

// TestPSNodesStatusAndWhyMatchGoldenFiles checks the output of ps, nodes, status and why when it is
// not a terminal.
func TestPSNodesStatusAndWhyMatchGoldenFiles(t *testing.T) {
	a, out, _ := newTestApp()
	names := map[string]string{"n-a": "gpu-1", "n-b": "gpu-2"}
	showJobs(a, exampleJobs(), names, true, false)
	checkGolden(t, "ps.golden", out.String())
	out.Reset()
	showNodes(a, exampleNodes(), false)
	checkGolden(t, "nodes.golden", out.String())
	out.Reset()
	showStatus(a, exampleClusterStatus())
	a.Printf("\n")
	showStatus(a, &pb.ClusterStatus{ClusterId: "c-1", ClockAheadMs: -86_400_000, InvariantFault: "I2: device d of node n is held twice"})
	checkGolden(t, "status.golden", out.String())
	out.Reset()
	isPending := &pb.Explanation{JobId: "second-1", State: pb.JobState_JOB_STATE_PENDING, Reason: "needs 3 devices at once; the freest node has 1",
		Remedy: "it starts when first-1 ends", Details: []string{"gpu-1: 1 of 4 devices are free", "gpu-2: is silent"},
		WouldStart: []string{"with 1 GPU", "in queue language"}, Position: 3, ExpectedStartMs: fixedNow.Add(72 * time.Minute).UnixMilli(),
		Events: []*pb.Event{{TimeMs: fixedNow.UnixMilli(), Kind: "job.submitted", Message: "submitted by u-1"}, {TimeMs: fixedNow.UnixMilli() + 1000, Kind: "job.waits"}}}
	showExplanation(a, isPending, false)
	a.Printf("\n")
	showExplanation(a, isPending, true)
	checkGolden(t, "why.golden", out.String())
}

// TestDeviceTablesShowDevicesAndErrors checks the tables of devices and device errors when the
// output is not a terminal.
func TestDeviceTablesShowDevicesAndErrors(t *testing.T) {
	a, out, _ := newTestApp()
	nodes := exampleNodes()
	nodes.Nodes[0].Node.Unfit = "device GPU-1: XID 79 (the GPU has fallen off the bus)"
	for _, d := range nodes.Nodes[0].Node.Devices {
		d.Reason = "persistence mode is off: nvidia-smi -pm 1"
	}
	slice := nodes.Nodes[1].Node.Devices[1]
	slice.MigProfile, slice.MemoryBytes, slice.Health, slice.Reason = "1g.10gb", 10<<30, pb.DeviceHealth_DEVICE_HEALTH_BLOCKED, "3.0 GiB of GPU memory is in use by process 17, outside this node's tasks"
	nodes.Nodes[0].Sample = &pb.NodeSample{Devices: []*pb.DeviceSample{
		{DeviceId: "GPU-1", Percent: 97, MemoryUsedBytes: 61 << 30, Celsius: 64, Milliwatt: 688_700, EccCorrected: 3},
		{DeviceId: "GPU-2", Percent: -1, MemoryUsedBytes: -1, Celsius: -1, Milliwatt: -1, EccCorrected: -1, EccUncorrected: -1}}}
	nodes.Nodes[0].Allocations = []*pb.Allocation{{TaskId: "train-1.e1.r0", Devices: []*pb.DeviceGrant{{DeviceId: "GPU-1"}}}, {TaskId: "small-1.e1.r0", Devices: []*pb.DeviceGrant{{DeviceId: "GPU-1"}, {DeviceId: "GPU-2"}}}}
	showDevices(a, nodes)
	a.Printf("\n")
	showNodes(a, nodes, false)
	a.Printf("\n")
	showXIDActions(a, &pb.XIDActions{Unknown: "drain device", Xids: []*pb.XIDAction{{Code: 31, Action: "ignore", Meaning: "a page fault"}, {Code: 79, Action: "needs reset", Meaning: "fallen off", Changed: true}}}, true)
	checkGolden(t, "devices.golden", out.String())
	out.Reset()
	showDevices(a, &pb.ListNodesResponse{})
	if out.Len() > 0 {
		t.Errorf("showDevices() printed %q for a cluster without nodes, want nothing", out)
	}
}

// TestTablesFitTerminalAndRespectNoColor checks that no table line is wider than the terminal, and
// that tables use color unless NO_COLOR is set.
func TestTablesFitTerminalAndRespectNoColor(t *testing.T) {
	for _, width := range []int{clibase.MinTerminalWidth, 60, clibase.MaxOutputWidth, 200} {
		a, out, _ := newTestApp()
		jobs := exampleJobs()
		jobs.Jobs[0].Job.Id = "a-sweep-over-learning-rates-and-batch-sizes-of-the-large-model-17"
		a.OutTTY, a.TerminalWidth = true, func() int { return width }
		showJobs(a, jobs, nil, true, false)
		if !strings.Contains(out.String(), "\x1b["+clibase.ColorGreen+"mrunning\x1b[0m") {
			t.Errorf("showJobs() printed %q on a terminal, want \"running\" in green", out)
		}
		a.LookupEnv = func(name string) (string, bool) { return "1", name == "NO_COLOR" }
		out.Reset()
		showJobs(a, jobs, nil, true, false)
		if shown := out.String(); !strings.Contains(shown, "a-sweep") || !strings.Contains(shown, "del-17 ") || strings.Contains(shown, "…del-17") != (width < 200) {
			t.Errorf("showJobs() at width %d printed\n%s\nwant both ends of the long job name, shortened only below width 200",
				width, shown)
		}
		for _, line := range strings.Split(strings.TrimSuffix(out.String(), "\n"), "\n") {
			if n := utf8.RuneCountInString(line); n > width {
				t.Errorf("a table line has %d columns, want at most %d: %s", n, width, line)
			}
		}
		if strings.Contains(out.String(), "\x1b") {
			t.Errorf("the table is %q with NO_COLOR set, want no escape sequences", out)
		}
	}
}

func TestEmptyListsSuggestNextCommand(t *testing.T) {
	a, out, errOut := newTestApp()
	showJobs(a, &pb.ListJobsResponse{}, nil, false, false)
	showJobs(a, &pb.ListJobsResponse{}, nil, true, false)
	showNodes(a, &pb.ListNodesResponse{}, false)
	if out.Len() > 0 || strings.Count(errOut.String(), "llmos ") < 3 {
		t.Errorf("the empty lists printed stdout %q and stderr %q, want no stdout and 3 suggested commands", out, errOut)
	}
}

func TestSanitizeLineRemovesControlCharacters(t *testing.T) {
	if got := clibase.SanitizeLine("a\x1b[31mb\nc\td\x07"); got != "a[31mb c d" {
		t.Errorf("sanitizeLine() = %q, want \"a[31mb c d\"", got)
	}
}
