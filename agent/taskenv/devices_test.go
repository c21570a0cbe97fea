package taskenv

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/starterror"
	pb "llmos/proto/llmos/v1"
)

// newSiteWithGPUs returns a Site and its node. The node has two GPUs of each vendor, one per NUMA
// node.
func newSiteWithGPUs(t *testing.T) (Site, *pb.Node) {
	node := &pb.Node{Addr: "127.0.0.1:7000"}
	for i := range int32(2) {
		node.Devices = append(node.Devices,
			&pb.Device{Id: fmt.Sprint("GPU-", i), Vendor: vendorNVIDIA, Index: i, BusId: fmt.Sprint(9 - i), Path: fmt.Sprint("/dev/nvidia", i), NumaNode: i},
			&pb.Device{Id: fmt.Sprint("amd-", i), Vendor: vendorAMD, Index: i, BusId: fmt.Sprint("a", i), Path: fmt.Sprint("/dev/dri/renderD", 128+i), NumaNode: i},
			&pb.Device{Id: fmt.Sprint("intel-", i), Vendor: vendorIntel, Index: i, BusId: fmt.Sprint("i", i), Path: fmt.Sprint("/dev/dri/renderD", 160+i), NumaNode: i})
	}
	return Site{TasksDir: t.TempDir(), Node: func() *pb.Node { return node }, Network: loopbackNetwork,
		Device: func(id string) *pb.Device { return append(findDevices(node, []string{id}), nil)[0] }}, node
}

// TestVisibleDeviceIndexIsRelativeToTask checks which environment variables the shim converts to
// device indexes, and their values for a task that can open only its own device.
func TestVisibleDeviceIndexIsRelativeToTask(t *testing.T) {
	for _, c := range []struct {
		device, name string
		change       func(*Site, *pb.Assignment)
		want         string
	}{
		{"GPU-1", cudaVisibleEnvVar, nil, "0"},
		{"amd-1", rocmVisibleEnvVar, nil, "0"},
		{"intel-1", levelZeroMaskEnvVar, nil, "0"},
		{"GPU-1", cudaVisibleEnvVar, func(_ *Site, a *pb.Assignment) { a.Role.Env = map[string]string{cudaOrderEnvVar: "FASTEST_FIRST"} }, "GPU-1"},
		{"GPU-1", cudaVisibleEnvVar, func(s *Site, a *pb.Assignment) {
			dir := newMPSPipeDir(t)
			s.MPSPipeDir = func() string { return dir }
			a.Allocation.Devices[0].ShareMilli = 500
		}, "GPU-1"},
	} {
		s, _ := newSiteWithGPUs(t)
		a := shellTask(t, firstAttemptTaskID, "")
		a.Role.Command = []string{"serve", "--gpus=${CUDA_VISIBLE_DEVICES}"}
		a.Allocation.Devices = []*pb.DeviceGrant{wholeDeviceGrant(c.device)}
		if c.change != nil {
			c.change(&s, a)
		}
		spec, err := s.Prepare(a, 1)
		if err != nil {
			t.Fatal(err)
		}
		ExpandEnvReferences(&spec)
		processsetup.ResolveGPUIndices(spec.GPUVariables, func(file string) bool { return slices.Contains(spec.Devices, file) }, spec.Env, spec.Command)
		if got := processsetup.Getenv(spec.Env, c.name); got != c.want {
			t.Errorf("the task on device %s has %s=%s, want %s", c.device, c.name, got, c.want)
		}
		if want := "--gpus=" + c.want; c.name == cudaVisibleEnvVar && spec.Command[1] != want {
			t.Errorf("the task on device %s has the argument %s, want %s", c.device, spec.Command[1], want)
		}
	}
}

// TestAMDPartitionsAreNumberedByAccess uses a host with four partitions of one GPU, and a whole GPU.
func TestAMDPartitionsAreNumberedByAccess(t *testing.T) {
	const renderPrefix = "/dev/dri/renderD"
	for _, c := range []struct {
		own, neighbors string
		unrestricted   bool // the task can open every device file
		files, want    string
	}{
		{own: "p2", files: "130", want: "0"},
		{own: "p1 p3", files: "129 131", want: "0,1"},
		{own: "p3", neighbors: "p1", files: "131 129", want: "1"},
		{own: "p1", neighbors: "p3 GPU-a", files: "129 131 132", want: "0"},
		{own: "GPU-a p2", files: "132 130", want: "1,0"},
		{own: "GPU-a", neighbors: "p2", files: "132 130", want: "GPU-a"},
		{own: "p2", unrestricted: true, files: "130", want: "2"},
	} {
		s, node := newSiteWithGPUs(t)
		node.Devices = nil
		for i := range int32(4) {
			partition := &pb.Device{Id: fmt.Sprint("p", i), Parent: "GPU-b", Vendor: vendorAMD, Index: i, Path: fmt.Sprint(renderPrefix, 128+i)}
			node.Devices = append(node.Devices, partition)
		}
		node.Devices = append(node.Devices, &pb.Device{Id: "GPU-a", Vendor: vendorAMD, Index: 4, Path: renderPrefix + "132"})
		a := shellTask(t, firstAttemptTaskID, "")
		a.Allocation.Devices, a.NeighbourDevices = nil, strings.Fields(c.neighbors)
		for id := range strings.FieldsSeq(c.own) {
			a.Allocation.Devices = append(a.Allocation.Devices, wholeDeviceGrant(id))
		}
		spec, err := s.Prepare(a, 1)
		if err != nil {
			t.Fatal(err)
		}
		canOpen := func(file string) bool { return c.unrestricted || slices.Contains(spec.Devices, file) }
		processsetup.ResolveGPUIndices(spec.GPUVariables, canOpen, spec.Env)
		files := strings.ReplaceAll(strings.Join(spec.Devices, " "), renderPrefix, "")
		if got := processsetup.Getenv(spec.Env, rocmVisibleEnvVar); got != c.want || files != c.files {
			t.Errorf("a task on %q with the neighbors %q has %s=%s and the render nodes %s, want %s and %s",
				c.own, c.neighbors, rocmVisibleEnvVar, got, files, c.want, c.files)
		}
	}
}

// TestLocalPeerGPUsAreExposedOnlyIfServerListsThem checks that a rank gets the device files of its
// local peers. If the assignment lists no such devices, the rank gets only its own.
func TestLocalPeerGPUsAreExposedOnlyIfServerListsThem(t *testing.T) {
	s, _ := newSiteWithGPUs(t)
	a := shellTask(t, firstAttemptTaskID, "")
	a.Role.Image, a.Attempt.WorldSize = "trainer", 2
	a.Allocation.Devices = []*pb.DeviceGrant{wholeDeviceGrant("GPU-0")}
	for _, c := range []struct{ neighbours, files, gang string }{
		{"", "/dev/nvidia0", ""},
		{"GPU-1", "/dev/nvidia0 /dev/nvidia1", "j-1.e1"},
		{"GPU-0", "/dev/nvidia0", "j-1.e1"}, // Two ranks share one GPU.
		{"gone", "/dev/nvidia0", "j-1.e1"},
	} {
		a.NeighbourDevices = strings.Fields(c.neighbours)
		spec, err := s.Prepare(a, 2)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Join(spec.Devices, " ") != c.files || spec.Gang != c.gang || len(spec.DeviceIDs) != len(spec.Devices) {
			t.Errorf("with the local peers %q, the task has the devices %v (IDs %v) and gang %q; want %s and %q",
				c.neighbours, spec.Devices, spec.DeviceIDs, spec.Gang, c.files, c.gang)
		}
	}
}

func TestTaskGetsCapabilityFilesOfOwnMIGSlicesOnly(t *testing.T) {
	s, node := newSiteWithGPUs(t)
	for _, id := range []string{"MIG-a", "MIG-b", "MIG-unknown"} {
		node.Devices = append(node.Devices, &pb.Device{Id: id, Vendor: vendorNVIDIA, Parent: "GPU-2", Path: "/dev/nvidia2"})
	}
	s.MIGCapabilityFiles = func(id string) ([]string, error) {
		if id == "MIG-unknown" {
			return nil, errors.New("no instance IDs")
		}
		return []string{id + "/gi", id + "/ci"}, nil
	}
	a := shellTask(t, firstAttemptTaskID, "")
	a.NeighbourDevices = []string{"MIG-b"}
	for id, want := range map[string]string{
		"GPU-0":       "[] <nil>",
		"MIG-a":       "[MIG-a/gi MIG-a/ci] <nil>",
		"MIG-unknown": "[] no instance IDs (to check the node's slices, run: nvidia-smi mig -lci)",
	} {
		a.Allocation.Devices = []*pb.DeviceGrant{wholeDeviceGrant(id)}
		spec, err := s.Prepare(a, 1)
		if got := fmt.Sprint(spec.CapabilityFiles, err); got != want {
			t.Errorf("device %s: the capability files and error are %s, want %s", id, got, want)
		}
		if err != nil && starterror.Classify(err).Source != starterror.Node {
			t.Errorf("device %s: the error %v is not attributed to the node, want source Node", id, err)
		}
	}
}

func TestGPUWithoutDeviceFileUsesWSLDevice(t *testing.T) {
	defer func(path string) { wslDevice = path }(wslDevice)
	wslDevice = filepath.Join(t.TempDir(), "dxg")
	s, node := newSiteWithGPUs(t)
	node.Devices = []*pb.Device{{Id: "GPU-0", Vendor: vendorNVIDIA}, {Id: "simulated", Vendor: "scripted"}}
	if got := s.deviceFiles([]string{"GPU-0"}); got != nil {
		t.Errorf("deviceFiles() without WSL = %v, want no files", got)
	}
	mustWriteFile(t, wslDevice, "")
	if got := s.deviceFiles([]string{"GPU-0", "simulated"}); !slices.Equal(got, []string{wslDevice}) {
		t.Errorf("deviceFiles() with WSL = %v, want %s", got, wslDevice)
	}
}

func TestTaskIsPinnedToCPUsNearGPUs(t *testing.T) {
	var all unix.CPUSet
	if err := unix.SchedGetaffinity(0, &all); err != nil || !all.IsSet(0) {
		t.Skip("processor 0 is not for this process")
	}
	s, node := newSiteWithGPUs(t)
	s.Sysfs = t.TempDir()
	mustWriteFile(t, filepath.Join(s.Sysfs, "devices/system/node/node0/cpulist"), "0\n")
	mustWriteFile(t, filepath.Join(s.Sysfs, "devices/system/node/node1/cpulist"), "1\n")
	mustWriteFile(t, filepath.Join(s.Sysfs, "devices/system/cpu/cpu0/topology/thread_siblings_list"), "0\n")
	node.Devices = slices.DeleteFunc(node.Devices, func(d *pb.Device) bool { return d.Vendor != vendorNVIDIA })
	for _, c := range []struct {
		name   string
		change func(*pb.Assignment)
		want   string
	}{
		{"whole", func(*pb.Assignment) {}, "[0]"},
		{"more processors than there are", func(a *pb.Assignment) { a.Allocation.CpuMilli = 1001 }, "[]"},
		{"the job binds its threads", func(a *pb.Assignment) { a.Role.Env = map[string]string{"OMP_PROC_BIND": "false"} }, "[]"},
		{"a part of a GPU", func(a *pb.Assignment) { a.Allocation.Devices = []*pb.DeviceGrant{fractionalGrant("GPU-0", gib)} }, "[]"},
		{"a GPU that is not known", func(a *pb.Assignment) { a.Allocation.Devices = []*pb.DeviceGrant{wholeDeviceGrant("GPU-9")} }, "[]"},
	} {
		a := shellTask(t, firstAttemptTaskID, "")
		a.Allocation.CpuMilli, a.Allocation.Devices = 1000, []*pb.DeviceGrant{wholeDeviceGrant("GPU-0")}
		c.change(a)
		spec, err := s.Prepare(a, 1)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(spec.CPUs); got != c.want {
			t.Errorf("%s: the task is pinned to the CPUs %s, want %s", c.name, got, c.want)
		}
	}
}
