package taskenv

import (
	"encoding/hex"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestTaskEnvCombinesJobAndLlmosVariables(t *testing.T) {
	s := Site{NodeID: "n-1", NodeName: "host1", TasksDir: "/data/tasks", SharedDir: "/shared", TaskUser: "work", Executable: "/usr/bin/llmos"}
	a := &pb.Assignment{
		Task: &pb.Task{Id: "t-1.e2.r3", JobId: "t-1", Epoch: 2, Rank: 3, LocalRank: 1, Role: "worker", Index: 2},
		Role: &pb.RoleSpec{Ports: []string{"http", "my-debug"}, Env: map[string]string{"B": "2", "A": "1", "LANG": "de_DE", "LLMOS_EPOCH": "9"}},
		Allocation: &pb.Allocation{Ports: []int32{20000, 20001, 20002}, HoldsRendezvous: true,
			Devices: []*pb.DeviceGrant{{DeviceId: "GPU-a"}, {DeviceId: "GPU-b"}}},
		Attempt: &pb.Attempt{WorldSize: 4, RendezvousHost: "10.0.0.1", RendezvousPort: 20000}, JobName: "t", AttemptKey: []byte{1, 2},
	}
	want := `PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
HOME=/data/tasks/t-1.e2.r3/work
USER=work
LANG=de_DE
TMPDIR=/data/tasks/t-1.e2.r3/tmp
PYTHONUNBUFFERED=1
RANK=3
WORLD_SIZE=4
NODE_RANK=3
MASTER_ADDR=10.0.0.1
MASTER_PORT=20000
PET_MASTER_PORT=20000
LLMOS_LOCAL_RANK=1
LLMOS_LOCAL_WORLD_SIZE=2
NCCL_RAS_ADDR=127.208.73.122:28028
UCX_TLS=^posix,cma
OMP_NUM_THREADS=1
NCCL_CONF_FILE=/data/tasks/t-1.e2.r3/nccl.conf
CUDA_DEVICE_ORDER=PCI_BUS_ID
CUDA_VISIBLE_DEVICES=GPU-a,GPU-b
LLMOS_JOB_ID=t-1
LLMOS_JOB_NAME=t
LLMOS_TASK_ID=t-1.e2.r3
LLMOS_EPOCH=2
LLMOS_ROLE=worker
LLMOS_ROLE_INDEX=2
OMPI_MCA_hwloc_base_binding_policy=none
PRTE_MCA_hwloc_default_binding_policy=none
LLMOS_NODE_ID=n-1
LLMOS_NODE_NAME=host1
LLMOS_DEVICES=GPU-a,GPU-b
LLMOS_TASK_DIR=/data/tasks/t-1.e2.r3
LLMOS_PROGRAM=/usr/bin/llmos
LLMOS_ATTEMPT_KEY_FILE=/data/tasks/t-1.e2.r3/attempt.key
LLMOS_JOB_DIR=/shared/t-1
LLMOS_PORT_HTTP=20001
LLMOS_PORT_MY_DEBUG=20002
A=1
B=2
PYTHONPATH=/data/tasks/t-1.e2.r3/python
LLMOS_NODE_VARIABLES=NCCL_RAS_ADDR:1bxzdfj,UCX_TLS:1kqahmm,NCCL_CONF_FILE:1yvasjr`
	if got := strings.Join(s.buildEnv(a, 2), "\n"); got != want {
		t.Errorf("buildEnv() =\n%s\nwant\n%s", got, want)
	}
	s.TasksDir, s.SharedDir = t.TempDir(), t.TempDir()
	if _, err := s.Prepare(a, 2); err != nil {
		t.Fatal(err)
	}
	key := filepath.Join(s.TaskDir("t-1.e2.r3"), attemptKeyFile)
	info, err := os.Stat(key)
	text, rerr := os.ReadFile(key)
	if err != nil || rerr != nil || info.Mode().Perm() != 0o400 || string(text) != hex.EncodeToString(a.AttemptKey) {
		t.Errorf("the attempt key file has the errors %v and %v, info %v and content %q; want mode 0400 and the key in hex",
			err, rerr, info, text)
	}
	if info, err := os.Stat(filepath.Join(s.SharedDir, "t-1")); err != nil || !info.IsDir() {
		t.Errorf("Stat() of the job directory = %v, %v; want a directory", info, err)
	}
}

// An array job's task gets its own index and the array's index range.
func TestArrayJobEnvHasIndexAndRange(t *testing.T) {
	for want, a := range map[string]*pb.Assignment{
		"":                              {},
		"INDEX=7 COUNT=3 MIN=3 MAX=10":  {ArrayIndex: 7, ArrayCount: 3, ArrayMin: 3, ArrayMax: 10},
		"INDEX=2 COUNT=12 MIN=0 MAX=11": {ArrayIndex: 2, ArrayCount: 12, ArrayMax: 11},
		"INDEX=0 COUNT=1 MIN=0 MAX=0":   {ArrayCount: 1},
	} {
		var got []string
		setArrayEnv(a, func(name, value string) { got = append(got, strings.TrimPrefix(name, "LLMOS_ARRAY_")+"="+value) })
		if strings.Join(got, " ") != want {
			t.Errorf("setArrayEnv(%v) set %v, want %s", a, got, want)
		}
	}
}

// The shim's spec contains the role's limits, devices and image. An image keeps its own PATH unless
// the role sets one.
func TestShimSpecHasLimitsDevicesAndImage(t *testing.T) {
	s := Site{NodeID: "n-1", NodeName: "host1", TasksDir: t.TempDir(), HiddenDir: "/data", RuntimeSocket: "/run/e.sock", AllowedDevices: []string{"/dev/fuse"},
		Device: func(id string) *pb.Device {
			return map[string]*pb.Device{"GPU-a": {Id: "GPU-a", Path: "/dev/nvidia3"}}[id]
		}}
	a := &pb.Assignment{Task: &pb.Task{Id: "t-1.e1.r0", JobId: "t-1"}, Attempt: &pb.Attempt{WorldSize: 1},
		Allocation: &pb.Allocation{MemoryBytes: 1 << 30, Devices: []*pb.DeviceGrant{{DeviceId: "GPU-a"}}},
		Role:       &pb.RoleSpec{Command: []string{"x"}, Resources: &pb.Resources{DiskBytes: 5, Pids: 7}}}
	spec, err := s.Prepare(a, 1)
	if err != nil {
		t.Fatal(err)
	}
	if spec.DiskBytes != 5 || spec.PIDLimit != 7 || spec.MemoryBytes != 1<<30 || spec.HiddenDir != "/data" || strings.Join(spec.Devices, " ") != "/dev/nvidia3" ||
		strings.Join(spec.AllowedDevices, " ") != "/dev/fuse" || spec.Image != "" {
		t.Errorf("Prepare() for a process task = %+v, want the assignment's limits and devices, and no image", spec)
	}
	a.Role.Image = "busybox"
	if spec, err = s.Prepare(a, 1); err != nil {
		t.Fatal(err)
	}
	if spec.Image != "busybox" || spec.RuntimeSocket != "/run/e.sock" || spec.NodeID != "n-1" || strings.Join(spec.DeviceIDs, " ") != "GPU-a" ||
		!slices.Contains(spec.Env, "LLMOS_IMAGE="+a.Role.Image) || slices.ContainsFunc(spec.Env, func(v string) bool { return strings.HasPrefix(v, "PATH=") }) {
		t.Errorf("Prepare() for a container task = %+v, want image busybox, the runtime socket, device GPU-a and no PATH", spec)
	}
	a.Role.Env = map[string]string{"PATH": "/opt/bin"}
	if spec, err = s.Prepare(a, 1); err != nil || !slices.Contains(spec.Env, "PATH=/opt/bin") {
		t.Errorf("Prepare() with a PATH in the role = %+v, %v; want PATH=/opt/bin", spec, err)
	}
}

// TestImageRunsWithApptainerOrContainerRuntime checks that Apptainer runs image files, and runs all
// images on a node without Docker or Podman.
func TestImageRunsWithApptainerOrContainerRuntime(t *testing.T) {
	const apptainer = "/usr/bin/apptainer"
	for _, c := range []struct {
		image, want, fault string
		engine             *pb.ContainerEngine
	}{
		{"python", "", "", &pb.ContainerEngine{Kind: "docker", Socket: "/s", FileRunner: apptainer}},
		{"/x.sif", apptainer, "", &pb.ContainerEngine{Kind: "docker", Socket: "/s", FileRunner: apptainer}},
		{"/x.sif", apptainer, "", &pb.ContainerEngine{Socket: "/s", FileRunner: apptainer}},
		{"python", apptainer, "", &pb.ContainerEngine{Kind: "apptainer", FileRunner: apptainer}},
		{"python", "", "", nil},
		{"/x.sif", "", "image /x.sif is an image file, which requires Apptainer, but node host1 has no Apptainer", &pb.ContainerEngine{Kind: "docker", Socket: "/s"}},
	} {
		s := Site{NodeName: "host1", Node: func() *pb.Node { return &pb.Node{Engine: c.engine} }}
		got, err := s.apptainerForImage(c.image)
		if got != c.want || (err == nil) != (c.fault == "") || err != nil && err.Error() != c.fault {
			t.Errorf("apptainerForImage(%s) with the runtime %v = %q, %v; want %q and the error %q",
				c.image, c.engine, got, err, c.want, c.fault)
		}
	}
}

// The agent creates the job's directory, and the shim transfers it to the task's user. An agent
// that finds the directory between those steps, possibly after a crash, must request the transfer
// too.
func TestJobDirOwnershipTransferIsRetried(t *testing.T) {
	s := Site{TasksDir: t.TempDir(), NodeName: "n1", SharedDir: t.TempDir()}
	dirPath := filepath.Join(s.SharedDir, "j-1")
	for _, id := range []string{firstAttemptTaskID, secondAttemptTaskID} {
		spec, err := s.Prepare(shellTask(t, id, "true"), 1)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Contains(spec.OwnedPaths, dirPath) {
			t.Errorf("task %s has OwnedPaths = %v, want them to include %s", id, spec.OwnedPaths, dirPath)
		}
	}
	if err := os.Remove(dirPath); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(t.TempDir(), dirPath); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Prepare(shellTask(t, "j-1.e3.r0", "true"), 1); err == nil || !strings.Contains(err.Error(), "is not a directory") {
		t.Errorf("Prepare() with a symlink as the job directory returned %v, want \"is not a directory\"", err)
	}
}
