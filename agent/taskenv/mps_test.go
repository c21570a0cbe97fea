package taskenv

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// newMPSPipeDir creates a directory that looks like the pipe directory of a running MPS control
// daemon.
func newMPSPipeDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/tmp", "mps") // Other users cannot enter t.TempDir.
	if err == nil {
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		err = errors.Join(os.Chmod(dir, 0o777), os.WriteFile(filepath.Join(dir, mpsControlPipe), nil, 0o666))
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestFractionalGPUGetsMPSLimitsInEnv(t *testing.T) {
	dir := newMPSPipeDir(t)
	s := Site{TasksDir: t.TempDir(), MPSPipeDir: func() string { return dir }, Device: func(string) *pb.Device { return &pb.Device{MemoryBytes: 80 * gib} }}
	mpsEnvFor := func(grants ...*pb.DeviceGrant) string {
		a := shellTask(t, firstAttemptTaskID, "")
		a.Allocation.Devices = grants
		a.Role.Env = map[string]string{mpsMemoryLimitEnvVar: "0=99G", "CUDA_VISIBLE_DEVICES": "g"}
		var got []string
		for _, v := range s.buildEnv(a, 1) {
			if strings.HasPrefix(v, "CUDA_MPS") {
				got = append(got, v)
			}
		}
		slices.Sort(got)
		return strings.Join(got, " ")
	}
	pipe := " CUDA_MPS_PIPE_DIRECTORY=" + dir
	for _, c := range []struct{ name, got, want string }{
		{"a quarter", mpsEnvFor(fractionalGrant("g", 10*gib)), "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=25 CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=10240M" + pipe},
		{"two", mpsEnvFor(fractionalGrant("g", 10*gib), fractionalGrant("h", gib)), "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=25 CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=10240M,1=1024M" + pipe},
		{"an eighth, rounded up", mpsEnvFor(&pb.DeviceGrant{DeviceId: "g", ShareMilli: 125, MemoryBytes: gib}), "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=13 CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=1024M" + pipe},
		{"less memory alone", mpsEnvFor(&pb.DeviceGrant{DeviceId: "g", ShareMilli: 1000, MemoryBytes: gib}), "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=1024M" + pipe},
		{"whole: the job's own", mpsEnvFor(wholeDeviceGrant("g")), "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=99G"},
	} {
		if c.got != c.want {
			t.Errorf("%s: the MPS environment is %s, want %s", c.name, c.got, c.want)
		}
	}
	s.MPSPipeDir = func() string { return "" }
	if got := mpsEnvFor(fractionalGrant("g", gib)); got != "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=99G" {
		t.Errorf("the environment without MPS is %s, want only the job's own CUDA_MPS_PINNED_DEVICE_MEM_LIMIT", got)
	}
}

// newSiteWithMPS returns a node with an MPS pipe directory. Its tasks run as the user nobody by
// default.
func newSiteWithMPS(t *testing.T) (s Site, dir string) {
	if os.Geteuid() != 0 {
		t.Skip("tasks of several users need root")
	}
	dir = newMPSPipeDir(t)
	return Site{TasksDir: "/t", TaskUser: "nobody", MPSPipeDir: func() string { return dir }, Device: func(string) *pb.Device { return &pb.Device{MemoryBytes: 80 * gib} }}, dir
}

func assignmentWithGrants(user string, grants ...*pb.DeviceGrant) *pb.Assignment {
	return &pb.Assignment{Task: &pb.Task{Id: "t-1"}, Role: &pb.RoleSpec{User: user, Env: map[string]string{}}, Allocation: &pb.Allocation{Devices: grants}}
}

// TestCUDAMPSIsOfferedToOnlyOneUserPerGPU shares a GPU between the tasks of two users. An MPS server accepts
// only one user, so the other user's task would wait forever.
func TestCUDAMPSIsOfferedToOnlyOneUserPerGPU(t *testing.T) {
	s, dir := newSiteWithMPS(t)
	for _, c := range []struct {
		name       string
		a          *pb.Assignment
		own        string
		want, uses string // the environment variable, and the directory mounted in a container
	}{
		{"a part", assignmentWithGrants("", fractionalGrant("g", gib)), "", dir, dir},
		{"a part, for the same user by name", assignmentWithGrants("nobody", fractionalGrant("g", gib)), "", dir, dir},
		{"a part, for another", assignmentWithGrants("daemon", fractionalGrant("g", gib)), "", "", ""},
		{"a part, for root, whom no mode keeps out", assignmentWithGrants("root", fractionalGrant("g", gib)), "", "/t/t-1/tmp/nvidia-mps", ""},
		{"all of it, for root", assignmentWithGrants("root", wholeDeviceGrant("g")), "", "/t/t-1/tmp/nvidia-mps", ""},
		{"all of it, for root with an MPS of its own", assignmentWithGrants("root", wholeDeviceGrant("g")), "/own", "/own", ""},
		{"all of it", assignmentWithGrants("", wholeDeviceGrant("g")), "", "", ""},
		{"none, for root", assignmentWithGrants("root"), "", "", ""},
	} {
		if c.own != "" {
			c.a.Role.Env[mpsPipeDirEnvVar] = c.own
		}
		got := ""
		for _, v := range s.buildEnv(c.a, 1) {
			if value, found := strings.CutPrefix(v, mpsPipeDirEnvVar+"="); found {
				got = value
			}
		}
		uses := ""
		if shared := s.mpsSharedDirs(c.a); len(shared) > 0 {
			uses = shared[0]
		}
		if got != c.want || uses != c.uses {
			t.Errorf("%s: the task has the MPS pipe directory %q and the shared directory %q, want %q and %q",
				c.name, got, uses, c.want, c.uses)
		}
	}
}

// TestMPSPipesAreHiddenFromOtherUsers checks that, once a task has a GPU, the task user can see the
// MPS control pipe and another user cannot.
func TestMPSPipesAreHiddenFromOtherUsers(t *testing.T) {
	s, dir := newSiteWithMPS(t)
	canAccess := func(uid uint32) bool {
		cmd := exec.Command("test", "-e", filepath.Join(dir, mpsControlPipe))
		cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		return cmd.Run() == nil
	}
	const nobody, daemon = 65534, 1
	if !canAccess(nobody) || !canAccess(daemon) {
		t.Fatal("the MPS directory is inaccessible before any task has run, want it open to both users")
	}
	s.buildEnv(assignmentWithGrants("daemon", wholeDeviceGrant("g")), 1)
	if !canAccess(nobody) || canAccess(daemon) {
		t.Errorf("the MPS directory is accessible to the tasks' user: %t, and to another user: %t; want true and false",
			canAccess(nobody), canAccess(daemon))
	}
}

func TestMPSIsUsedOnlyIfItsControlPipeIsTrusted(t *testing.T) {
	t.Setenv(mpsPipeDirEnvVar, t.TempDir())
	if got := FindMPSPipeDir(); got != "" {
		t.Errorf("FindMPSPipeDir() = %q for a directory without a control pipe, want \"\"", got)
	}
	dir := newMPSPipeDir(t)
	t.Setenv(mpsPipeDirEnvVar, dir)
	s := Site{MPSPipeDir: FindMPSPipeDir, Device: func(string) *pb.Device { return &pb.Device{MemoryBytes: 80 * gib} }}
	if got, _ := s.mpsPipeDirForTask(assignmentWithGrants("", fractionalGrant("g", gib))); got != dir {
		t.Errorf("mpsPipeDirForTask() = %q, want %s", got, dir)
	}
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(dir, link); err != nil {
		t.Fatal(err)
	}
	t.Setenv(mpsPipeDirEnvVar, link)
	if got, _ := s.mpsPipeDirForTask(assignmentWithGrants("", fractionalGrant("g", gib))); got != "" {
		t.Errorf("mpsPipeDirForTask() = %q for a symlink, want \"\"", got)
	}
	t.Setenv(mpsPipeDirEnvVar, dir)
	if os.Geteuid() == 0 {
		if err := os.Chown(filepath.Join(dir, mpsControlPipe), 12345, 12345); err != nil {
			t.Fatal(err)
		}
		if got, _ := s.mpsPipeDirForTask(assignmentWithGrants("", fractionalGrant("g", gib))); got != "" {
			t.Errorf("mpsPipeDirForTask() = %q for another user's pipe, want \"\"", got)
		}
	}
}
