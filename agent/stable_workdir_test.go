package agent

import (
	"os"
	"strings"
	"testing"

	"llmos/agent/exec"
	"llmos/agent/exec/sandbox"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// printPathsTask returns a task that prints its working directory four times and its checkpoint
// directory twice. The task reads PWD from its initial environment, because a shell resets the
// variable.
func printPathsTask(id string) *pb.Assignment {
	a := checkpointingTask(id, `pwd -P; tr '\0' '\n' < /proc/$$/environ | sed -n 's/^PWD=//p'; echo $HOME; realpath .; realpath ckpt; echo $LLMOS_CHECKPOINT_DIR`)
	a.Attempt.CheckpointTrees = true
	return a
}

func TestCheckpointPathIsTheSameInEveryAttempt(t *testing.T) {
	if os.Geteuid() != 0 || !sandbox.MountNamespacesSupported() {
		t.Skip("the test needs root and mount namespaces")
	}
	dir := t.TempDir()
	r := newTestAgentWithDevices(t, dir, nil, newEventQueue(), func(s *taskenv.Site) {
		s.CanMountWorkdir = taskenv.ProbeWorkdirMount(taskenv.MakeShortLinkDir())
	})
	want := strings.Repeat(exec.StableWorkdir+"\n", 4) + strings.Repeat(exec.StableWorkdir+"/ckpt\n", 2)
	for _, id := range []string{"j-1.e1.r0", "j-1.e2.r0"} {
		r.assignTasks(printPathsTask(id))
		r.waitForState(id, pb.TaskState_TASK_STATE_SUCCEEDED, pb.TaskState_TASK_STATE_FAILED)
		if got := r.readTaskLog(id); got != want {
			t.Errorf("task %s printed %q, want %q", id, got, want)
		}
	}

	running := printPathsTask("j-1.e3.r0")
	running.Role.Command = []string{"tail", "-f", "/dev/null"}
	r.assignTasks(running)
	r.waitForState("j-1.e3.r0", pb.TaskState_TASK_STATE_RUNNING)
	r.stopSupervisor()
	restarted := newTestAgent(t, dir) // this agent cannot give the path to new tasks
	if got := restarted.site.StableWorkdir(running); got != exec.StableWorkdir {
		t.Errorf("StableWorkdir() after a restart = %q, want %q", got, exec.StableWorkdir)
	}
}

func TestAgentWithoutMountNamespacesUsesPrivateWorkdir(t *testing.T) {
	r, a := newTestAgent(t, t.TempDir()), printPathsTask("j-1.e1.r0")
	a.Role.Command = []string{"/bin/sh", "-c", "pwd -P; echo $LLMOS_CHECKPOINT_DIR"}
	r.assignTasks(a)
	r.waitForState("j-1.e1.r0", pb.TaskState_TASK_STATE_SUCCEEDED, pb.TaskState_TASK_STATE_FAILED)
	if got, want := r.readTaskLog("j-1.e1.r0"), r.site.Workdir(a)+"\n"+r.site.Workdir(a)+"/ckpt\n"; got != want {
		t.Errorf("the task printed %q, want %q", got, want)
	}
}
