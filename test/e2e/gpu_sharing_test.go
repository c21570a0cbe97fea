package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// newSharedGPUSpec returns the spec of a job that requests a quarter of a GPU and the given GPU
// memory. The task starts a child process, which writes its PID to pidFile, and runs until the test
// ends it.
func (c *testCluster) newSharedGPUSpec(name, pidFile string, memory int64) *pb.JobSpec {
	spec := c.newJobSpec(name, 1, 1)
	role := spec.Roles[0]
	role.Command[2] = `sh -c 'echo $$ > "$PID_FILE.new"; mv "$PID_FILE.new" "$PID_FILE"; exec sleep 600' & ` + runUntilEndFile
	role.Env["PID_FILE"] = pidFile
	role.Resources.GpuShareMilli, role.Resources.GpuMemoryBytes = 250, memory
	return spec
}

// TestFractionalGPUMemoryLimitIsEnforced runs two tasks on one GPU. The task that exceeds its GPU
// memory must fail with that reason, and the other task must keep running.
func TestFractionalGPUMemoryLimitIsEnforced(t *testing.T) {
	skipIfShort(t)
	dir := t.TempDir()
	greedyPID, modestPID := filepath.Join(dir, "greedy.pid"), filepath.Join(dir, "modest.pid")
	devices := filepath.Join(dir, "devices.yaml")
	text := fmt.Sprintf("devices: [{model: H100-80GB, id: gpu-shared}]\nuses:\n"+
		"  - {device: gpu-shared, pid_file: %s, memory_mb: 12595}\n  - {device: gpu-shared, pid_file: %s, memory_mb: 10000}\n", greedyPID, modestPID)
	if err := os.WriteFile(devices, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	c := startCluster(t, 1, 1, devices)
	modest := c.submit(c.newSharedGPUSpec("modest", modestPID, 10<<30))
	c.waitForRunning(modest)
	greedy := c.submit(c.newSharedGPUSpec("greedy", greedyPID, 10<<30))
	v := c.WaitForJob(greedy, "the failure", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })
	const why = "used 12.3 GiB of memory on device gpu-shared, but only 10 GiB was allocated"
	task := v.Tasks[0]
	if task.State != pb.TaskState_TASK_STATE_FAILED || task.Reason != why || !strings.Contains(v.Job.Reason, why) {
		t.Errorf("the job is %v and its task is %v, want both failed with the reason %q", v.Job, task, why)
	}
	if pid, err := os.ReadFile(greedyPID); err != nil || processExists(strings.TrimSpace(string(pid))) {
		t.Errorf("process %s of the failed task still exists (read error: %v), want no process", pid, err)
	}
	if v := c.getJob(modest); !isRunning(v) || v.Job.Epoch != 1 {
		t.Errorf("the other job on the GPU is %v, want it running in attempt 1", v.Job)
	}
	c.finishJob("modest")
	c.waitForSuccess(modest)
}

func processExists(pid string) bool {
	_, err := os.Stat("/proc/" + pid)
	return err == nil
}

func TestTaskSeesOnlyRequestedMIGSlice(t *testing.T) {
	dir := t.TempDir()
	devices := filepath.Join(dir, "devices.yaml")
	if err := os.WriteFile(devices, []byte("devices:\n  - {model: A100-80GB, id: gpu-0}\n  - {model: A100-80GB, id: mig-1, mig: 1g.10gb, parent: gpu-1}\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	c := startCluster(t, 1, 1, devices)
	spec := c.newJobSpec("sliced", 1, 1)
	spec.Roles[0].Resources.MigProfile = "1g.10gb"
	spec.Roles[0].Command[2] = `test "$CUDA_VISIBLE_DEVICES" = mig-1 && ` + runUntilEndFile
	id := c.submit(spec)
	c.waitForRunning(id)
	c.finishJob("sliced")
	c.waitForSuccess(id)
}
