package taskenv

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"text/tabwriter"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// TestMain lets the test binary act as the shim and as the program of the test's tasks.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "shim" {
		os.Exit(exec.ShimMain(os.Args[2:]))
	}
	if len(os.Args) > 2 && os.Args[1] == "look" {
		code := gpuProbeMain(os.Args[2])
		// In a race build, os.Exit sleeps for one second, because tasks do not inherit GORACE.
		syscall.Exit(code)
	}
	os.Exit(m.Run())
}

func mustWriteFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// gpuHost is a simulated host with ten GPUs, or with ten MIG slices on two GPUs.
type gpuHost struct {
	node    *pb.Node
	machine hostDescription
	site    Site
	driver  *exec.Driver
	engine  *fakeRuntime
	self    string
}

// newGPUHost creates a simulated host whose device files have the major numbers of NVIDIA or DRM
// devices. As on HGX boards, the NVIDIA files are not numbered in PCI bus order.
func newGPUHost(t *testing.T, kind string) *gpuHost {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	h := &gpuHost{self: self, node: &pb.Node{Addr: "127.0.0.1:7000"}, machine: hostDescription{Vendor: vendorNVIDIA}}
	for i := range 10 {
		d := &pb.Device{Id: fmt.Sprintf("GPU-%d", i), Vendor: vendorNVIDIA, Index: int32(i), NumaNode: -1, BusId: fmt.Sprintf("0000:%02x:00.0", 16*i+0x1b), MemoryBytes: 80 * gib}
		file, major, minor := fmt.Sprintf("nvidia%d", (i+5)%10), 195, (i+5)%10
		switch kind {
		case "AMD":
			d.Vendor, h.machine.Vendor = vendorAMD, vendorAMD
			file, major, minor = fmt.Sprintf("renderD%d", 128+8*i), 226, 128+8*i
		case "MIG":
			d.Id, d.Parent, d.MigProfile, d.BusId = fmt.Sprintf("MIG-%d", i), fmt.Sprintf("GPU-%d", i/5), "1g.10gb", fmt.Sprintf("0000:%02x:00.0", i/5+0x1b)
			file, minor = fmt.Sprintf("nvidia%d", i/5), i/5
		}
		d.Path = filepath.Join(dir, file)
		if err := unix.Mknod(d.Path, unix.S_IFCHR|0o666, int(unix.Mkdev(uint32(major), uint32(minor)))); err != nil && err != unix.EEXIST {
			t.Skip("no device files can be made here: ", err)
		}
		h.node.Devices = append(h.node.Devices, d)
		h.machine.GPUs = append(h.machine.GPUs, hostGPU{ID: d.Id, File: d.Path, Bus: d.BusId, Slice: kind == "MIG"})
	}
	h.engine = startFakeRuntime(t, h.machine.GPUs)
	alone := NewSoloPortAllocator(filepath.Join(t.TempDir(), "ports"), t.TempDir(), 0, 0)
	t.Cleanup(alone.releaseAllLocks)
	h.site = Site{NodeID: "n-gputest", NodeName: "n1", TasksDir: t.TempDir(), Executable: "/usr/bin/llmos", SoloPorts: alone, RuntimeSocket: h.engine.socket, Host: "127.0.0.1", Network: loopbackNetwork,
		Node: func() *pb.Node { return h.node }, HasVendor: func(v string) bool { return v == h.machine.Vendor },
		Device: func(id string) *pb.Device { return append(findDevices(h.node, []string{id}), nil)[0] }}
	h.driver = exec.NewDriver(exec.DriverConfig{Self: self, Args: []string{"shim"}, NodeID: "n-gputest", WarmShims: 1, Log: slog.New(slog.DiscardHandler)})
	t.Cleanup(func() { h.driver.Close(); h.driver.RemoveStaleResources() })
	return h
}

// newAssignment returns the assignment of one rank of a job with the shape s. The task has 4 CPUs
// per GPU, and other jobs have the remaining GPUs.
func (h *gpuHost) newAssignment(s jobShape, rank int, image string) *pb.Assignment {
	a := &pb.Assignment{Role: &pb.RoleSpec{Name: "worker", Count: int32(s.tasks)},
		Attempt: &pb.Attempt{WorldSize: int32(s.tasks), RendezvousHost: "127.0.0.1", Counts: []int32{int32(s.tasks)}}}
	if s.tasks > 1 {
		a.Attempt.RendezvousPort = 20000
	}
	way := "process"
	if image != "" {
		way = "container"
	}
	a.Task = &pb.Task{Id: fmt.Sprintf("%s-%dx%d.e1.r%d", way, s.tasks, s.devices, rank), JobId: fmt.Sprintf("%s-%dx%d", way, s.tasks, s.devices), Epoch: 1,
		Rank: int32(rank), LocalRank: int32(rank), Role: "worker", Index: int32(rank)}
	a.Allocation = &pb.Allocation{CpuMilli: int64(4000 * s.devices)}
	all := s.tasks * s.devices
	first := 1 + rank*s.devices
	if all == 1 {
		first = 5
	}
	for i, d := range h.node.Devices {
		if i >= first && i < first+s.devices {
			a.Allocation.Devices = append(a.Allocation.Devices, wholeDeviceGrant(d.Id))
		} else if s.tasks > 1 && i > 0 && i <= all {
			a.NeighbourDevices = append(a.NeighbourDevices, d.Id)
		}
	}
	a.Role.Image = image
	told, _ := json.Marshal(h.machine)
	a.Role.Command = []string{h.self, "look", string(told)}
	return a
}

// runTask starts the task as an agent would, and returns what the task's program found.
func (h *gpuHost) runTask(t *testing.T, a *pb.Assignment, localWorld int) (s gpuObservation) {
	t.Helper()
	spec, err := h.site.Prepare(a, localWorld)
	if err != nil {
		t.Fatal(err)
	}
	ExpandEnvReferences(&spec)
	handle, err := h.driver.StartTask(h.site.TaskDir(a.Task.Id), spec)
	if err != nil {
		t.Fatal(err)
	}
	defer handle.Detach()
	var end *exec.Exit
	for status := range handle.Updates() {
		if status.Exit != nil {
			end = status.Exit
		}
	}
	text, err := os.ReadFile(filepath.Join(exec.HomeDir(h.site.TaskDir(a.Task.Id)), "seen"))
	if err != nil || end == nil || end.State != exec.Succeeded || json.Unmarshal(text, &s) != nil {
		t.Fatalf("task %s ended with %+v (read error %v) and wrote %q, want success and a JSON result", a.Task.Id, end, err, text)
	}
	return s
}

// TestTasksSeeOnlyGrantedGPUs checks which GPUs a task can open, which environment variables select
// them, and which GPU each framework chooses. Every task must find exactly its granted devices.
func TestTasksSeeOnlyGrantedGPUs(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can hold tasks to devices")
	}
	var b strings.Builder
	b.WriteString("What the tasks of a job find on a host with 10 GPUs, or 10 slices of 2. A job has tasks x GPUs, from GPU 1 on; one with a single GPU has GPU 5.\n\n")
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "host\tjob\tas a\trank\topens GPUs\tis told\tfinds\tPyTorch, Accelerate, SGLang and vLLM take at the last")
	variables := envTable{}
	for _, kind := range []string{"NVIDIA", "AMD", "MIG"} {
		h := newGPUHost(t, kind)
		for _, job := range []jobShape{{1, 1}, {1, 8}, {8, 1}, {2, 4}} {
			for _, image := range []string{"", "trainer"} {
				for rank := range job.tasks {
					a := h.newAssignment(job, rank, image)
					s := h.runTask(t, a, job.tasks)
					h.checkTaskSeesGrantedGPUs(t, kind, a, s)
					way := map[string]string{"": "process", "trainer": "container"}[image]
					fmt.Fprintf(w, "%s\t%d x %d\t%s\t%d\t%s\t%s\t%s\t%s %s %s %s\n", kind, job.tasks, job.devices, way, rank, h.formatOpenedGPUs(s.Opens), visibleDevicesEntry(s.Env), strings.Join(s.Finds, ","),
						s.Chooses["PyTorch"], s.Chooses["Accelerate"], s.Chooses["SGLang"], s.Chooses["vLLM"])
					variables.addTaskEnv(kind+", "+way, fmt.Sprintf("%d x %d", job.tasks, job.devices), s.Env, h.site.TasksDir) // The last rank's values overwrite the others.
				}
			}
		}
	}
	w.Flush()
	variables.writeTable(t, &b)
	checkMatchesGoldenFile(t, "gpus.txt", "GPUs", b.String())
}

// formatOpenedGPUs returns the GPUs that have the given device files, as indexes in PCI bus order.
func (h *gpuHost) formatOpenedGPUs(files []string) string {
	var all []string
	for _, g := range h.machine.GPUs {
		if !slices.Contains(all, g.File) {
			all = append(all, g.File)
		}
	}
	text := ""
	for i, file := range all {
		if slices.Contains(files, file) {
			text += fmt.Sprint(i)
		}
	}
	return text
}

// TestTaskGetsHostGPUIndexesWithoutDeviceIsolation covers an agent without root, which cannot hide other
// tasks' GPUs. Its tasks get host-wide indexes, or UUIDs if a failed GPU makes the indexes
// unreliable.
func TestTaskGetsHostGPUIndexesWithoutDeviceIsolation(t *testing.T) {
	h := newGPUHost(t, "NVIDIA")
	h.driver = exec.NewDriver(exec.DriverConfig{Self: h.self, Args: []string{"shim"}, WarmShims: 1, Log: slog.New(slog.DiscardHandler)})
	t.Cleanup(h.driver.Close)
	for _, want := range []string{"CUDA_VISIBLE_DEVICES=5", "CUDA_VISIBLE_DEVICES=GPU-5"} {
		a := h.newAssignment(jobShape{1, 1}, 0, "")
		a.Task.Id = strings.ReplaceAll(want, "=", "-") + ".e1.r0"
		s := h.runTask(t, a, 1)
		if got := visibleDevicesEntry(s.Env); got != want || !slices.Equal(s.Finds, []string{"GPU-5"}) || len(s.Opens) != 10 {
			t.Errorf("the task has %s, want %s; it opens %d GPUs and finds %v, want 10 and [GPU-5]", got, want, len(s.Opens), s.Finds)
		}
		h.node.Devices[1].Health = pb.DeviceHealth_DEVICE_HEALTH_FAILED
	}
}

// visibleDevicesEntry returns the entry of env that selects the visible GPUs.
func visibleDevicesEntry(env []string) string {
	for _, v := range env {
		if name, _, _ := strings.Cut(v, "="); name == cudaVisibleEnvVar || name == rocmVisibleEnvVar {
			return v
		}
	}
	return "-"
}

// checkTaskSeesGrantedGPUs verifies that a task found exactly its granted devices, and that every
// framework chooses one of them. vLLM does not support MIG slices (vllm-project/vllm#41848).
func (h *gpuHost) checkTaskSeesGrantedGPUs(t *testing.T, kind string, a *pb.Assignment, s gpuObservation) {
	t.Helper()
	if want := DeviceIDs(a); !slices.Equal(s.Finds, want) {
		t.Errorf("%s host: task %s finds the GPUs %v, want its granted %v", kind, a.Task.Id, s.Finds, want)
	}
	for _, framework := range []string{"PyTorch", "Accelerate", "SGLang", "vLLM"} {
		if took := s.Chooses[framework]; !slices.Contains(s.Finds, took) && !(framework == "vLLM" && kind == "MIG") {
			t.Errorf("%s host, task %s: %s chooses the device %q, want one of %v", kind, a.Task.Id, framework, took, s.Finds)
		}
	}
}
