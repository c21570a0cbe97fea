package ray

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// ownAddress gives each process its own loopback address, so that Ray sees separate hosts.
func ownAddress(kind string, i int) (prefix []string, ip string) {
	if kind == "server" {
		return nil, "127.0.0.1"
	}
	return nil, fmt.Sprint("127.0.0.", 10+i)
}

func TestRayTrainSeesAllocatedResourcesAndResumesAfterNodeLoss(t *testing.T) {
	c := startCluster(t, rig.Config{Agents: 3, Timing: "fast", Host: ownAddress})
	job := c.submit("train", `
command: [python, TESTDATA/train.py]
count: 3
spread: node
resources: {gpus: 2, cpu: 3, memory: 4Gi}
retries: 2`)
	log := c.waitForLog(job, "attempt 1 saved step 3")
	const resources = "node with 3 CPUs, 2 GPUs and 4096 MiB"
	if got := strings.Count(log, resources); got != 3 {
		t.Errorf("the driver printed %q %d times, want 3", resources, got)
	}
	for _, want := range []string{"the placement group has 6 GPUs in 3 tasks", "actors inherit no rank variables"} {
		if !strings.Contains(log, want) {
			t.Errorf("the log lacks %q", want)
		}
	}
	c.loseNodeOfRank(job, 1)
	if log := c.waitForLog(job, "attempt 2 saved step 6"); !strings.Contains(log, "attempt 2 starts after step 3") {
		t.Error("the attempt after the loss of a worker did not resume from step 3")
	}
	c.loseNodeOfRank(job, 0)
	c.waitForLog(job, "attempt 3 starts after step 6")
	c.waitForLog(job, "finished at step 9 with weight 18.0")
	c.waitForEnd(job, pb.JobState_JOB_STATE_SUCCEEDED)
}

func TestManagedCheckpointRestoresShardsOfActors(t *testing.T) {
	c := startCluster(t, rig.Config{Agents: 2, Timing: "fast", Host: ownAddress, NoSharedDir: true})
	job := c.submit("shards", `
command: [python, TESTDATA/shards.py]
count: 2
spread: node
resources: {gpus: 1, cpu: 1, memory: 3Gi}
retries: 1
checkpoint: {path: out}`)
	c.waitForLog(job, "saved")
	wait.NoError(t, func() error {
		out, err := c.Run(c.Ctx, "checkpoints", job)
		if !regexp.MustCompile(`2/2 +good +\S+, ?\S+`).MatchString(out) {
			return fmt.Errorf("llmos checkpoints printed %q (error: %v), want a save of both ranks on two nodes", out, err)
		}
		return nil
	})
	// The table lists both nodes as soon as each node has its own shard.
	c.WaitForOutput("protected step: 1 ", "checkpoints", job)
	c.loseNodeOfRank(job, 1)
	c.waitForLog(job, "restored [['shard-0', 'shard-1'], ['shard-0', 'shard-1']]")
	c.waitForEnd(job, pb.JobState_JOB_STATE_SUCCEEDED)
}

// The first job saves with its actors after SIGTERM. The second job runs `ray job submit` as the
// scripts of RL frameworks do. Both jobs have two tasks on the same host.
func TestTwoJobsShareHost(t *testing.T) {
	c := startCluster(t, rig.Config{Agents: 1})
	const size = "count: 2\nresources: {gpus: 1, cpu: 1, memory: 3Gi}\ngrace: 2m\n"
	saver := c.submit("saver", size+"command: python TESTDATA/save_on_stop.py; echo the script continued")
	log := c.waitForLog(saver, "waiting for the stop signal")
	checkDashboard(c, saver, log)

	submitter := c.submit("submitter", size+
		"command: ray job submit --address=http://127.0.0.1:8265 -- python TESTDATA/../../../../deploy/jobs/python/squares.py && exit 7")
	view := c.waitForEnd(submitter, pb.JobState_JOB_STATE_FAILED)
	if log := c.MustRun("logs", submitter); len(regexp.MustCompile(`submitter-1\S+ returned`).FindAllString(log, -1)) != 2 {
		t.Error("the submitted Ray job did not run on both tasks of its own cluster")
	}
	for _, task := range view.Tasks {
		if want := map[int32]int32{0: 7, 1: 0}[task.Rank]; task.ExitCode != want {
			t.Errorf("rank %d exited with code %d, want %d", task.Rank, task.ExitCode, want)
		}
	}

	c.MustRun("stop", saver)
	c.waitForEnd(saver, pb.JobState_JOB_STATE_CANCELLED)
	if log := c.MustRun("logs", saver); !strings.Contains(log, "saved the state of 2 actors") || strings.Contains(log, "the script continued") {
		t.Error("the command did not save with its actors and then end")
	}
}

// checkDashboard opens the dashboard as the job's log and the manual describe.
func checkDashboard(c *testCluster, job, log string) {
	c.T.Helper()
	port := regexp.MustCompile(`llmos forward \S+ 8265:(\d+)`).FindStringSubmatch(log)
	if port == nil {
		c.T.Fatal("the log lacks the command that opens the dashboard")
	}
	addr := fixture.FreeAddr(c.T)
	c.startInBackground(c.Command(c.Ctx, "forward", job, strings.TrimPrefix(addr, "127.0.0.1:")+":"+port[1]))
	token := strings.TrimSpace(c.MustRun("exec", job, "--", "sh", "-c", `cat "$RAY_AUTH_TOKEN_PATH"`))
	for header, want := range map[string]int{"": http.StatusUnauthorized, "Bearer " + token: http.StatusOK} {
		wait.NoError(c.T, func() error {
			req, err := http.NewRequestWithContext(c.Ctx, http.MethodGet, "http://"+addr+"/api/jobs/", nil)
			c.Must(err)
			req.Header.Set("Authorization", header)
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return err
			}
			defer resp.Body.Close()
			if body, _ := io.ReadAll(resp.Body); resp.StatusCode != want {
				return fmt.Errorf("the dashboard returned %s %q, want status %d", resp.Status, body, want)
			}
			return nil
		})
	}
	// Ray refreshes this status only every few seconds.
	c.WaitForStdout("/2.0 GPU", "exec", job, "--", "ray", "status")
}

func TestExampleJobRuns(t *testing.T) {
	c := startCluster(t, rig.Config{Agents: 1})
	job := c.submitFile("example", "../../../deploy/jobs/ray.yaml")
	c.waitForEnd(job, pb.JobState_JOB_STATE_SUCCEEDED)
	c.waitForLog(job, "returned 9")
}
