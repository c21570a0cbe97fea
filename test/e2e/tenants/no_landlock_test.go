package tenants

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig/oldkernel"
	"llmos/test/harness/wait"
)

// This file runs agents as on Ubuntu 22.04, whose kernel has no Landlock that llmos can use.

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == oldkernel.Subcommand {
		os.Exit(oldkernel.Main(os.Args[2:]))
	}
	os.Exit(m.Run())
}

// noLandlockPrefix returns the command prefix that hides Landlock from a program.
func noLandlockPrefix() []string {
	return []string{os.Args[0], oldkernel.Subcommand, oldkernel.NoLandlock.Name}
}

// outerNamespaceEnv holds the PID namespace of the process that started this test binary in a new
// one.
const outerNamespaceEnv = "LLMOS_TEST_OUTER_PID_NAMESPACE"

// inOwnPIDNamespace reports whether the test runs in a PID namespace of its own. If not, it runs
// the test again in such a namespace, or skips the test.
func inOwnPIDNamespace(t *testing.T) bool {
	own, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		t.Skipf("cannot identify the PID namespace: %v", err)
	}
	if outer := os.Getenv(outerNamespaceEnv); outer != "" {
		if first, _ := os.Readlink("/proc/1/ns/pid"); own == outer || first != own || os.Getppid() != 1 {
			t.Skip("the test is not in a PID namespace of its own")
		}
		return true
	}
	// The shell stays as PID 1, and reaps orphans.
	cmd := exec.Command("sh", "-c", `mount -t proc proc /proc && "$@"; exit $?`, "sh", os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), outerNamespaceEnv+"="+own)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS}
	out, err := cmd.CombinedOutput()
	switch text := string(out); {
	case !strings.Contains(text, "=== RUN") || strings.Contains(text, "--- SKIP"):
		t.Skipf("cannot create a PID namespace: %v\n%s", err, out)
	case err != nil:
		t.Errorf("the test failed in its own PID namespace with %v, want success:\n%s", err, out)
	}
	return false
}

func TestKillingEveryProcessEndsNoOtherJob(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	if !inOwnPIDNamespace(t) {
		return
	}
	c := startCluster(t, clusterOptions{agentPrefix: noLandlockPrefix()})
	nodes, err := c.admin.ListNodes(c.Ctx, &pb.ListNodesRequest{})
	c.Must(err)
	if s := nodes.Nodes[0].Node.Sandbox; !s.GetSignals() || !s.Processes || s.AbstractSockets {
		t.Fatalf("the node reports the sandbox %v, want PID namespaces without Landlock", s)
	}
	bea, rita := c.users["bea"], c.users["rita"]
	start := func(u *loggedInUser, name, queue string, ranks int32) string {
		spec := c.shellJobSpec(name, queue, "exec sleep 3600")
		spec.Roles[0].Count = ranks
		id := c.submitJob(u, spec)
		c.waitForJobAs(u, id, func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_RUNNING })
		return id
	}
	bystanders := map[string]int{start(bea, "single", "blue", 1): 1, start(bea, "gang", "blue", 2): 2, start(rita, "colleague", "red", 1): 1}
	// The ranks share a namespace, and a rank that is killed before its program starts has exit code
	// 125. Each rank therefore waits until all ranks run.
	const waitForRanks = `echo >>"$TMPDIR/ranks"; until [ "$(wc -l <"$TMPDIR/ranks")" = "$WORLD_SIZE" ]; do :; done; `
	for _, ranks := range []int32{1, 2} {
		killer := c.shellJobSpec(fmt.Sprint("killer", ranks), "red", waitForRanks+`sleep 3600 & for p in /proc/[0-9]*; do [ "${p#/proc/}" = $$ ] || kill -KILL "${p#/proc/}"; done; kill -KILL -1; wait $!; exit`)
		killer.Roles[0].Count = ranks
		if v := c.waitForJobAs(rita, c.submitJob(rita, killer), isFinished); v.Job.ExitCode != 137 {
			t.Errorf("the job that kills all processes ended as %v, want exit code 137 from its own killed child", v.Job)
		}
	}
	for id, ranks := range bystanders {
		// A command joins the task's namespace, so it sees the sleep of every rank and of no other
		// job.
		wait.For(c.T, fmt.Sprint(ranks, " sleep processes in ", id), func() bool {
			got, _ := c.runCLI(nil, "exec", id, "--", "sh", "-c", "cat /proc/[0-9]*/comm | grep -c sleep")
			return got == fmt.Sprint(ranks)
		})
		if v, err := c.admin.GetJob(c.Ctx, &pb.GetJobRequest{JobId: id}); err != nil || v.Job.Epoch != 1 {
			t.Errorf("GetJob(%s) = %v, %v; want the first attempt", id, v.GetJob(), err)
		}
	}
}

func TestIsolatedQueueAvoidsNodeWithoutSandbox(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c := startCluster(t, clusterOptions{agentArgs: []string{"--no-landlock"}})
	_, err := c.admin.SetQueues(c.Ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{{Name: "red", Weight: 1}, {Name: "blue", Weight: 1, Isolated: true}}})
	c.Must(err)
	bea := c.users["bea"]
	v := c.waitForJobAs(bea, c.submitJob(bea, c.shellJobSpec("work", "blue", "true")), func(v *pb.JobView) bool { return v.WaitingReason != "" || v.Job.Epoch > 0 })
	if v.Job.Epoch > 0 || !strings.Contains(v.WaitingReason, "isolat") {
		t.Errorf("the job has attempt %d and the reason %q, want it to wait for a node that isolates queues", v.Job.Epoch, v.WaitingReason)
	}
}

// TestGPUMemoryIsChargedToNamespacedTask uses a library that reports host PIDs, as the driver does.
func TestGPUMemoryIsChargedToNamespacedTask(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	if namespace, _ := os.Readlink("/proc/self/ns/pid"); namespace != "pid:[4026531836]" {
		t.Skip("an agent attributes GPU usage only in the host's PID namespace")
	}
	lib := t.TempDir()
	if out, err := exec.Command("gcc", "-shared", "-fPIC", "-o", filepath.Join(lib, "libnvidia-ml.so.1"), "../../../agent/device/nvidia/testdata/nvml.c").CombinedOutput(); err != nil {
		t.Skipf("cannot build the NVML library: %v: %s", err, out)
	}
	c := startCluster(t, clusterOptions{agentPrefix: append(noLandlockPrefix(), "env", "LD_LIBRARY_PATH="+lib), probesDevices: true})
	bea := c.users["bea"]
	spec := c.shellJobSpec("train", "blue", `cp /bin/sleep uses-gpu-0; exec ./uses-gpu-0 3600`)
	spec.Roles[0].Resources.Gpus = 1
	spec.Roles[0].Resources.GpuModel = "A100"
	id := c.submitJob(bea, spec)
	wait.For(c.T, "the task's GPU memory", func() bool {
		v, err := bea.api.GetJob(c.Ctx, &pb.GetJobRequest{JobId: id})
		c.Must(err)
		if isFinished(v) {
			t.Fatalf("the job finished before it reported GPU memory, want it running: %s", c.mustRunCLI(nil, "why", id))
		}
		return len(v.Progress) > 0 && v.Progress[0].GetSample().GetGpuMemoryBytes() == 1<<30
	})
}
