package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const trainSteps = 160

func trainerArgs(root string) []string {
	var corpus []string
	for _, name := range []string{"README.md", "CONTRIBUTING.md", "proto", "docs"} {
		corpus = append(corpus, filepath.Join(root, name))
	}
	return []string{"-steps", fmt.Sprint(trainSteps), "-batch", "512", "-corpus", strings.Join(corpus, ","), "-checkpoint-every", "10", "-sample", "0"}
}

// trainingResult is the summary that the charlm example writes when it finishes.
type trainingResult struct {
	Loss        float64 `json:"held_out_loss"` // The loss depends only on the model's final parameters.
	Steps       int     `json:"steps"`
	ResumedFrom int     `json:"resumed_from"`
	Epoch       uint64  `json:"epoch"`
}

func readTrainingResult(path string) (trainingResult, error) {
	var r trainingResult
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &r)
	}
	return r, err
}

// referenceLoss returns the loss of the same training run in a single process, without llmos.
var referenceLoss = sync.OnceValues(func() (float64, error) {
	bin, err := rig.BinDir()
	if err != nil {
		return 0, err
	}
	root, err := rig.Root()
	if err != nil {
		return 0, err
	}
	dir, err := os.MkdirTemp("", "llmos-reference-")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	cmd := exec.Command(filepath.Join(bin, "charlm"), append(trainerArgs(root), "-checkpoint", dir)...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("train without llmos: %w: %s", err, out)
	}
	r, err := readTrainingResult(filepath.Join(dir, "result.json"))
	return r.Loss, err
})

// TestTrainingLossIsUnchangedByCrashes kills a different component in each subtest during a
// four-rank training job. The final loss must equal that of an undisturbed run.
func TestTrainingLossIsUnchangedByCrashes(t *testing.T) {
	skipIfShort(t)
	want, err := referenceLoss()
	if err != nil {
		t.Fatal(err)
	}
	cases := []struct {
		name    string
		restart bool // whether the gang restarts from its checkpoint in a new epoch
		brk     func(ctx context.Context, c *testCluster, victim *rig.Process) error
	}{
		{"leader killed", false, func(ctx context.Context, c *testCluster, _ *rig.Process) error {
			p, err := c.Leader(ctx)
			if err == nil {
				p.Kill()
			}
			return err
		}},
		{"every server killed and started", false, func(_ context.Context, c *testCluster, _ *rig.Process) error {
			for _, s := range c.Servers {
				s.Kill()
			}
			for _, s := range c.Servers {
				if err := s.Start(); err != nil {
					return err
				}
			}
			return nil
		}},
		{"agent killed and started", false, func(_ context.Context, _ *testCluster, victim *rig.Process) error {
			victim.Kill()
			return victim.Start()
		}},
		{"agent killed for good", true, func(_ context.Context, _ *testCluster, victim *rig.Process) error {
			victim.Kill()
			return nil
		}},
		{"host lost", true, func(_ context.Context, _ *testCluster, victim *rig.Process) error {
			victim.KillHost()
			return nil
		}},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			c := startCluster(t, 3, 3, "2xH100-80GB")
			at := 0.1 + 0.5*rand.Float64() // the fraction of the training steps after which the failure is injected
			t.Logf("injecting the fault after %.2f of the steps", at)
			view := trainWithFault(c.Ctx, t, c, at, tc.restart, tc.brk)
			if view.Job.State != pb.JobState_JOB_STATE_SUCCEEDED {
				t.Fatalf("the job ended in the state %v (%s), want JOB_STATE_SUCCEEDED", view.Job.State, view.Job.Reason)
			}
			got, err := readTrainingResult(filepath.Join(c.SharedDir(), view.Job.Id, "result.json"))
			if err != nil {
				t.Fatal(err)
			}
			if math.Abs(got.Loss-want) > 1e-4*want {
				t.Errorf("the final loss is %v, want %v as in a run without failures", got.Loss, want)
			}
			if restarted := view.Job.Epoch > 1; restarted != tc.restart {
				t.Errorf("the job ended in attempt %d; want a restart: %v", view.Job.Epoch, tc.restart)
			}
			if tc.restart && got.ResumedFrom == 0 {
				t.Error("the restarted job began at step 0, want a resume from its checkpoint")
			}
		})
	}
}

// trainWithFault submits the training job, calls injectFault when the fraction at of the steps is
// done, and returns the job's final view. If nodeIsLost is true, the job uses a short lost_after.
// Otherwise the node has ample time to return, even on a busy machine.
func trainWithFault(ctx context.Context, t *testing.T, c *testCluster, at float64, nodeIsLost bool, injectFault func(context.Context, *testCluster, *rig.Process) error) *pb.JobView {
	t.Helper()
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	lostAfter := time.Minute
	if nodeIsLost {
		lostAfter = shortLostAfterMs * time.Millisecond
	}
	response, err := c.API.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: t.Name(), Spec: &pb.JobSpec{Name: "train", Kind: pb.JobKind_JOB_KIND_BATCH,
		Priority: 50, LostAfterMs: lostAfter.Milliseconds(), Roles: []*pb.RoleSpec{{Name: "worker", Count: 4,
			Command: append([]string{filepath.Join(c.Bin, "charlm")}, trainerArgs(root)...), Workdir: root,
			Resources: &pb.Resources{CpuMilli: 100, MemoryBytes: 64 << 20, Gpus: 1}}}}})
	if err != nil {
		t.Fatal(err)
	}
	var last *pb.JobView
	broken := false
	err = c.API.WatchJob(ctx, response.JobId, func(v *pb.JobView) error {
		last = v
		for _, p := range v.Progress {
			if broken || p.Rank != 0 || float64(p.Step) < at*trainSteps {
				continue
			}
			broken = true
			return injectFault(ctx, c, agentOf(c, v.Tasks[1].NodeId))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if !broken {
		t.Fatal("the job ended before the fault was injected, want a fault during training")
	}
	return last
}

// agentOf returns the agent process of a node.
func agentOf(c *testCluster, nodeID string) *rig.Process {
	for _, a := range c.Agents {
		b, err := os.ReadFile(filepath.Join(a.DataDir, "identity.json"))
		if err == nil && strings.Contains(string(b), nodeID) {
			return a
		}
	}
	return nil
}

// TestTaskSurvivesAgentAndServerCrash checks that a task keeps running while its agent and the
// servers are dead, and that the restarted agent adopts it.
func TestTaskSurvivesAgentAndServerCrash(t *testing.T) {
	c := startCluster(t, 1, 1, "")
	end := filepath.Join(t.TempDir(), "end")
	script := fmt.Sprintf("until [ -e %s ]; do sleep 0.05; done; echo done; exit 7", end)
	if s := runCLI(t, c, "run", "--name", "steady", "--", "sh", "-c", script); s.code != 0 {
		t.Fatalf("llmos returned %v, want exit code 0", s)
	}
	wait.For(t, "the task to run", func() bool { return len(c.TaskProcesses()) > 0 })
	c.Agents[0].Kill()
	c.Servers[0].Kill()
	if len(c.TaskProcesses()) == 0 {
		t.Fatal("no task process is left after the agent was killed, want a running task")
	}
	for _, p := range []*rig.Process{c.Servers[0], c.Agents[0]} {
		if err := p.Start(); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(end, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the job's own exit code", func() bool {
		s := runCLI(t, c, "ps", "-a", "-o", "json")
		return strings.Contains(s.stdout, "JOB_STATE_FAILED")
	})
	if s := runCLI(t, c, "logs", "steady"); !strings.Contains(s.stdout, "done") {
		t.Errorf("llmos logs of the adopted task returned %v, want \"done\"", s)
	}
}
