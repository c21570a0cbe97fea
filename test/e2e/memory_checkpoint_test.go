package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// withMemoryCheckpoints configures a training job for in-memory checkpoints. Each checkpoint is
// replicated to a peer, and none is written to disk while the job runs.
func withMemoryCheckpoints(spec *pb.JobSpec) *pb.JobSpec {
	spec.Checkpoint.MemoryEveryMs, spec.CheckpointEveryMs = 1000, 3_600_000
	spec.Checkpoint.Ranks = pb.CheckpointRanks_CHECKPOINT_RANKS_EACH
	return spec
}

// globAgentDirs returns the paths that match pattern in a directory of each agent. The function dir
// selects that directory.
func globAgentDirs(c *testCluster, dir func(*rig.Process) string, pattern string) (all []string) {
	for _, a := range c.Agents {
		if dir(a) != "" {
			found, _ := filepath.Glob(filepath.Join(dir(a), pattern))
			all = append(all, found...)
		}
	}
	return all
}

func agentDataDir(a *rig.Process) string { return a.DataDir }

// TestInMemoryCheckpointsSurviveFailures checks that a job saves checkpoints in memory without
// copying them, and resumes after the loss of a rank, an agent and a host. When the job ends, its
// last checkpoint must be on two disks and no longer in memory.
func TestInMemoryCheckpointsSurviveFailures(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 3, "1xH100-80GB")
	spec := withMemoryCheckpoints(c.newTrainingSpec("train", 2, 1))
	spec.Retries, spec.LostAfterMs = 1, 20_000 // The 20 s timeout outlasts an agent restart, but detects a lost host soon enough.
	spec.Roles[0].Command[2] = strings.Replace(trainingScript, "'save $((n+1)); exit 0'", "'exit 0'", 1)
	spec.Roles[0].Command[2] += "; echo final > ckpt/.model"
	spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: "ckpt", Artifact: "model"}}
	id := c.submit(spec)
	v := c.waitForRunning(id)
	c.saveCheckpoint("train", id, 10, 2)
	saved := c.saveCheckpoint("train", id, 20, 2)
	if disk := globAgentDirs(c, agentDataDir, "checkpoints/objects/*"); len(disk) > 0 || !slices.Equal(saved.MemoryNames, saved.NodeNames) {
		t.Fatalf("the agents have the checkpoint files %v on disk and the checkpoint is %v, want copies only in memory", disk, saved)
	}
	wait.For(t, "the removal of step 10 from the tasks' directories", func() bool { return len(globAgentDirs(c, agentDataDir, "tasks/*/work/ckpt/step-10")) == 0 })
	own := globAgentDirs(c, agentDataDir, "tasks/*/work/ckpt/step-20/weights")
	for _, file := range own {
		var st syscall.Stat_t
		if err := syscall.Stat(file, &st); err != nil || st.Nlink != 2 {
			t.Errorf("%s has %d hard links (error: %v), want 2: the task's and the store's", file, st.Nlink, err)
		}
	}
	if s := runCLI(t, c, "checkpoints", "train"); len(own) != 2 || !strings.Contains(s.stdout, " (in memory)\n") {
		t.Errorf("the tasks have the files %v and llmos checkpoints returned %v, want 2 files and \"(in memory)\"", own, s)
	}

	first := agentOf(c, v.Tasks[0].NodeId)
	first.Kill()
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	if err := first.KillTask(v.Tasks[0].Id); err != nil {
		t.Fatal(err)
	}
	v = c.waitForAttempt(id, 2)
	c.waitForStartStep(id, 0, 20)
	c.waitForStartStep(id, 1, 20)
	c.saveCheckpoint("train", id, 30, 2)
	wait.For(t, "the removal of step 20 from memory", func() bool {
		return len(globAgentDirs(c, (*rig.Process).MemoryCheckpointDir, "*/task-*/*/step-20")) == 0
	})

	agentOf(c, v.Tasks[1].NodeId).KillHost()
	c.waitForAttempt(id, 3)
	c.waitForStartStep(id, 0, 30)
	c.waitForStartStep(id, 1, 30)
	c.finishJob("train")
	c.waitForSuccess(id)
	into := t.TempDir()
	if s := runCLI(t, c, "data", "pull", "model", into); len(globAgentDirs(c, func(*rig.Process) string { return into }, "*/.model")) == 0 {
		t.Errorf("llmos data pull returned %v, want the file .model that the job wrote next to its checkpoints", s)
	}
	c.waitForCheckpoint(id, "step 30 on two disks", func(v *pb.CheckpointView) bool {
		return v.Step == 30 && !slices.ContainsFunc(v.Ranks, func(part *pb.Checkpoint) bool { return len(part.NodeIds)-len(part.MemoryNodeIds) < 2 })
	})
	wait.For(t, "the removal of all in-memory checkpoints", func() bool { return len(globAgentDirs(c, (*rig.Process).MemoryCheckpointDir, ".")) == 0 })
	if s := runCLI(t, c, "run", "--wait", "--resume", "train", "--name", "more", "--", "sh", "-c", `test $(cat "$LLMOS_RESUME/n") = 30`); s.code != 0 {
		t.Errorf("llmos run --resume from another job's checkpoint returned %v, want exit code 0", s)
	}
}

// TestInvalidInMemoryCheckpointIsReported checks that each kind of failed save produces a clear
// event, and that the job resumes from the last complete checkpoint.
func TestInvalidInMemoryCheckpointIsReported(t *testing.T) {
	skipIfShort(t)
	small := t.TempDir()
	if err := syscall.Mount("small", small, "tmpfs", 0, "size=136m,mode=1777"); err != nil {
		t.Skip("a tmpfs cannot be mounted: ", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(small, syscall.MNT_DETACH) })
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, AgentArgs: func(int) []string { return []string{"--memory-dir", small} }}, testTimeout)
	const begin = `save() { mkdir ckpt/.new; echo $1 > ckpt/.new/n; touch ckpt/.new/.done; mv ckpt/.new ckpt/step-$1; }
if [ "$LLMOS_RESUME" ]; then echo "goes on from $(cat "$LLMOS_RESUME/n") on $(stat -f -c %T ckpt/)"; exit 0; fi
save 10; `
	for _, tc := range []struct {
		name, script, event string
		ranks, retries      int32
		memory              int64
		onDisk              bool
	}{
		{"half", `mkdir ckpt/checkpoint-20; echo x > ckpt/checkpoint-20/training_args.bin; kill -9 $$`,
			"checkpoint checkpoint-20 of rank 0 was rejected: the checkpoint is incomplete: the file trainer_state.json, which Trainer writes last, is missing", 1, 1, 16, false},
		{"apart", `if [ $RANK = 1 ]; then touch "$END"; exec sleep 600; fi; until [ -e "$END" ]; do sleep 0.05; done; save 20; exit 1`,
			"skipped the incomplete checkpoint at step 20: rank 0 has saved it, but rank 1 has not; the newest complete step is 10", 2, 1, 16, false},
		{"full", `head -c 200M /dev/zero > ckpt/.big`,
			small + " on node agent-0 was too small for the task's checkpoint (exit 1", 1, 0, 512, true},
	} {
		spec := c.newTrainingSpec(tc.name, tc.ranks, 0)
		spec.Roles[0].Command[2], spec.Retries, spec.Roles[0].Resources.MemoryBytes = begin+tc.script, tc.retries, tc.memory<<20
		id := c.submit(withMemoryCheckpoints(spec))
		v := c.waitForSuccess(id)
		output := strings.Replace(tc.event, "agent-0", c.Agents[0].Name, 1)
		if !slices.ContainsFunc(v.Events, func(e *pb.Event) bool { return strings.Contains(e.Message, output) }) {
			t.Errorf("%s: no event of the job contains %q; events: %v", tc.name, output, v.Events)
		}
		log := runCLI(t, c, "logs", id).stdout
		if !strings.Contains(log, "goes on from 10 on ") || !tc.onDisk && !strings.Contains(log, "on tmpfs") {
			t.Errorf("%s: the job printed %q, want a resume from step 10 (on tmpfs unless the memory directory was full)", tc.name, log)
		}
	}
	wait.For(t, fmt.Sprint(small, " to be empty"), func() bool { left, _ := filepath.Glob(filepath.Join(small, "*", "*")); return len(left) == 0 })
}
