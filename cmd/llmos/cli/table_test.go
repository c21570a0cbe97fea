package cli

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/clustercmd"
	"llmos/cmd/llmos/cli/inspectcmd"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

// TestPSNodesStatusAndWhyMatchGoldenFiles checks the output of ps, nodes, status and why when it is
// not a terminal.
func TestPSNodesStatusAndWhyMatchGoldenFiles(t *testing.T) {
	a, out, _ := clitest.NewTestApp()
	names := map[string]string{"n-a": "gpu-1", "n-b": "gpu-2"}
	inspectcmd.ShowJobs(a, clitest.ExampleJobs(), names, true, false)
	clitest.CheckGolden(t, "ps.golden", out.String())
	out.Reset()
	clustercmd.ShowNodes(a, clitest.ExampleNodes(), false)
	clitest.CheckGolden(t, "nodes.golden", out.String())
	out.Reset()
	clustercmd.ShowStatus(a, clitest.ExampleClusterStatus())
	a.Printf("\n")
	clustercmd.ShowStatus(a,
		&pb.ClusterStatus{ClusterId: "c-1", ClockAheadMs: -86_400_000, InvariantFault: "I2: device d of node n is held twice"})
	clitest.CheckGolden(t, "status.golden", out.String())
	out.Reset()
	isPending := &pb.Explanation{JobId: "second-1", State: pb.JobState_JOB_STATE_PENDING, Reason: "needs 3 devices at once; the freest node has 1",
		Remedy: "it starts when first-1 ends", Details: []string{"gpu-1: 1 of 4 devices are free", "gpu-2: is silent"},
		WouldStart: []string{"with 1 GPU", "in queue language"}, Position: 3,
		ExpectedStartMs: clitest.FixedNow.Add(72 * time.Minute).UnixMilli(),
		Events:          []*pb.Event{{TimeMs: clitest.FixedNow.UnixMilli(), Kind: "job.submitted", Message: "submitted by u-1"}, {TimeMs: clitest.FixedNow.UnixMilli() + 1000, Kind: "job.waits"}}}
	inspectcmd.ShowExplanation(a, isPending, false)
	a.Printf("\n")
	inspectcmd.ShowExplanation(a, isPending, true)
	clitest.CheckGolden(t, "why.golden", out.String())
}

// TestDeviceTablesShowDevicesAndErrors checks the tables of devices and device errors when the
// output is not a terminal.
func TestDeviceTablesShowDevicesAndErrors(t *testing.T) {
	a, out, _ := clitest.NewTestApp()
	nodes := clitest.ExampleNodes()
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
	clustercmd.ShowDevices(a, nodes)
	a.Printf("\n")
	clustercmd.ShowNodes(a, nodes, false)
	a.Printf("\n")
	clustercmd.ShowXIDActions(a, &pb.XIDActions{Unknown: "drain device", Xids: []*pb.XIDAction{{Code: 31, Action: "ignore", Meaning: "a page fault"}, {Code: 79, Action: "needs reset", Meaning: "fallen off", Changed: true}}}, true)
	clitest.CheckGolden(t, "devices.golden", out.String())
	out.Reset()
	clustercmd.ShowDevices(a, &pb.ListNodesResponse{})
	if out.Len() > 0 {
		t.Errorf("showDevices() printed %q for a cluster without nodes, want nothing", out)
	}
}

// TestTablesFitTerminalAndRespectNoColor checks that no table line is wider than the terminal, and
// that tables use color unless NO_COLOR is set.
func TestTablesFitTerminalAndRespectNoColor(t *testing.T) {
	for _, width := range []int{clibase.MinTerminalWidth, 60, clibase.MaxOutputWidth, 200} {
		a, out, _ := clitest.NewTestApp()
		jobs := clitest.ExampleJobs()
		jobs.Jobs[0].Job.Id = "a-sweep-over-learning-rates-and-batch-sizes-of-the-large-model-17"
		a.OutTTY, a.TerminalWidth = true, func() int { return width }
		inspectcmd.ShowJobs(a, jobs, nil, true, false)
		if !strings.Contains(out.String(), "\x1b["+clibase.ColorGreen+"mrunning\x1b[0m") {
			t.Errorf("showJobs() printed %q on a terminal, want \"running\" in green", out)
		}
		a.LookupEnv = func(name string) (string, bool) { return "1", name == "NO_COLOR" }
		out.Reset()
		inspectcmd.ShowJobs(a, jobs, nil, true, false)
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
	a, out, errOut := clitest.NewTestApp()
	inspectcmd.ShowJobs(a, &pb.ListJobsResponse{}, nil, false, false)
	inspectcmd.ShowJobs(a, &pb.ListJobsResponse{}, nil, true, false)
	clustercmd.ShowNodes(a, &pb.ListNodesResponse{}, false)
	if out.Len() > 0 || strings.Count(errOut.String(), "llmos ") < 3 {
		t.Errorf("the empty lists printed stdout %q and stderr %q, want no stdout and 3 suggested commands", out, errOut)
	}
}

func TestSanitizeLineRemovesControlCharacters(t *testing.T) {
	if got := clibase.SanitizeLine("a\x1b[31mb\nc\td\x07"); got != "a[31mb c d" {
		t.Errorf("sanitizeLine() = %q, want \"a[31mb c d\"", got)
	}
}
