package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/rig"
)

// inMemory configures a training job for in-memory checkpoints. Each checkpoint is replicated to a
// peer, and none is written to disk while the job runs.
func inMemory(spec *pb.JobSpec) *pb.JobSpec {
	spec.Checkpoint.MemoryEveryMs, spec.CheckpointEveryMs = 1000, 3_600_000
	spec.Checkpoint.Ranks = pb.CheckpointRanks_CHECKPOINT_RANKS_EACH
	return spec
}

// below returns the paths that match pattern in a directory of each agent. The function dir selects
// that directory.
func below(c *rig.Cluster, dir func(*rig.Process) string, pattern string) (all []string) {
	for _, a := range c.Agents {
		if dir(a) != "" {
			found, _ := filepath.Glob(filepath.Join(dir(a), pattern))
			all = append(all, found...)
		}
	}
	return all
}

func dataOf(a *rig.Process) string { return a.DataDir }

// TestInMemoryCheckpointsSurviveFailures checks that a job saves checkpoints in memory without
// copying them, and resumes after the loss of a rank, an agent and a host. When the job ends, its
// last checkpoint must be on two disks and no longer in memory.
func TestInMemoryCheckpointsSurviveFailures(t *testing.T) {
	slow(t)
	d := sit(t, 3, "1xH100-80GB")
	spec := inMemory(d.training("train", 2, 1))
	spec.Retries, spec.LostAfterMs = 1, 20_000 // The 20 s timeout outlasts an agent restart, but detects a lost host soon enough.
	spec.Roles[0].Command[2] = strings.Replace(trains, "'save $((n+1)); exit 0'", "'exit 0'", 1)
	spec.Roles[0].Command[2] += "; echo final > ckpt/.model"
	spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: "ckpt", Artifact: "model"}}
	id := d.submit(spec)
	v := d.seeRunning(id)
	d.save("train", id, 10, 2)
	saved := d.save("train", id, 20, 2)
	if disk := below(d.c, dataOf, "checkpoints/objects/*"); len(disk) > 0 || !slices.Equal(saved.MemoryNames, saved.NodeNames) {
		t.Fatalf("on disks: %v; recorded: %v", disk, saved)
	}
	waitFor(t, "step 10 to leave the tasks' folders", func() bool { return len(below(d.c, dataOf, "tasks/*/work/ckpt/step-10")) == 0 })
	own := below(d.c, dataOf, "tasks/*/work/ckpt/step-20/weights")
	for _, file := range own {
		var st syscall.Stat_t
		if err := syscall.Stat(file, &st); err != nil || st.Nlink != 2 {
			t.Errorf("%s has %d names, and not the task's and the store's: %v", file, st.Nlink, err)
		}
	}
	if s := llmos(t, d.c, "checkpoints", "train"); len(own) != 2 || !strings.Contains(s.out, " (in memory)\n") {
		t.Errorf("the tasks have %v; llmos checkpoints: %+v", own, s)
	}

	first := agentOf(d.c, v.Tasks[0].NodeId)
	first.Kill()
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	if err := d.c.WaitReady(d.ctx); err != nil {
		t.Fatal(err)
	}
	if err := first.KillTask(v.Tasks[0].Id); err != nil {
		t.Fatal(err)
	}
	v = d.runsAgain(id, 2)
	d.began(id, 0, 20)
	d.began(id, 1, 20)
	d.save("train", id, 30, 2)
	waitFor(t, "step 20 to leave all memory", func() bool { return len(below(d.c, (*rig.Process).MemoryCheckpointDir, "*/task-*/*/step-20")) == 0 })

	agentOf(d.c, v.Tasks[1].NodeId).KillHost()
	d.runsAgain(id, 3)
	d.began(id, 0, 30)
	d.began(id, 1, 30)
	d.end("train")
	d.seeDone(id)
	into := t.TempDir()
	if s := llmos(t, d.c, "data", "pull", "model", into); len(below(d.c, func(*rig.Process) string { return into }, "*/.model")) == 0 {
		t.Errorf("what it has left beside its checkpoints: %+v", s)
	}
	d.seeSaved(id, "step 30 on two disks", func(v *pb.CheckpointView) bool {
		return v.Step == 30 && !slices.ContainsFunc(v.Ranks, func(c *pb.Checkpoint) bool { return len(c.NodeIds)-len(c.MemoryNodeIds) < 2 })
	})
	waitFor(t, "all memory to be given back", func() bool { return len(below(d.c, (*rig.Process).MemoryCheckpointDir, ".")) == 0 })
	if s := llmos(t, d.c, "run", "--wait", "--resume", "train", "--name", "more", "--", "sh", "-c", `test $(cat "$LLMOS_RESUME/n") = 30`); s.code != 0 {
		t.Errorf("a job from its checkpoint: %+v", s)
	}
}

// TestInvalidInMemoryCheckpointIsReported checks that each kind of failed save produces a clear
// event, and that the job resumes from the last complete checkpoint.
func TestInvalidInMemoryCheckpointIsReported(t *testing.T) {
	slow(t)
	small := t.TempDir()
	if err := syscall.Mount("small", small, "tmpfs", 0, "size=136m,mode=1777"); err != nil {
		t.Skip("a tmpfs cannot be mounted: ", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(small, syscall.MNT_DETACH) })
	d := sitWith(t, rig.Config{Servers: 1, Agents: 1, AgentArgs: func(int) []string { return []string{"--memory-dir", small} }})
	const begin = `save() { mkdir ckpt/.new; echo $1 > ckpt/.new/n; touch ckpt/.new/.done; mv ckpt/.new ckpt/step-$1; }
if [ "$LLMOS_RESUME" ]; then echo "goes on from $(cat "$LLMOS_RESUME/n") on $(stat -f -c %T ckpt/)"; exit 0; fi
save 10; `
	for _, c := range []struct {
		name, script, said string
		ranks, retries     int32
		memory             int64
		onDisk             bool
	}{
		{"half", `mkdir ckpt/checkpoint-20; echo x > ckpt/checkpoint-20/training_args.bin; kill -9 $$`,
			"checkpoint checkpoint-20 of rank 0 was rejected: the checkpoint is incomplete: the file trainer_state.json, which Trainer writes last, is missing", 1, 1, 16, false},
		{"apart", `if [ $RANK = 1 ]; then touch "$END"; exec sleep 600; fi; until [ -e "$END" ]; do sleep 0.05; done; save 20; exit 1`,
			"skipped the incomplete checkpoint at step 20: rank 0 has saved it, but rank 1 has not; the newest complete step is 10", 2, 1, 16, false},
		{"full", `head -c 200M /dev/zero > ckpt/.big`,
			small + " on node agent-0 was too small for the task's checkpoint (exit 1", 1, 0, 512, true},
	} {
		spec := d.training(c.name, c.ranks, 0)
		spec.Roles[0].Command[2], spec.Retries, spec.Roles[0].Resources.MemoryBytes = begin+c.script, c.retries, c.memory<<20
		id := d.submit(inMemory(spec))
		v := d.seeDone(id)
		said := strings.Replace(c.said, "agent-0", d.c.Agents[0].Name, 1)
		if !slices.ContainsFunc(v.Events, func(e *pb.Event) bool { return strings.Contains(e.Message, said) }) {
			t.Errorf("%s: it is not said that %s: %v", c.name, said, v.Events)
		}
		log := llmos(t, d.c, "logs", id).out
		if !strings.Contains(log, "goes on from 10 on ") || !c.onDisk && !strings.Contains(log, "on tmpfs") {
			t.Errorf("%s: %s", c.name, log)
		}
	}
	waitFor(t, fmt.Sprint(small, " to be empty"), func() bool { left, _ := filepath.Glob(filepath.Join(small, "*", "*")); return len(left) == 0 })
}
