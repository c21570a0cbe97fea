package ray

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// environmentEnv names the Python environment that has Ray and PyTorch.
const environmentEnv = "LLMOS_TEST_RAY"

type testCluster struct {
	*fixture.Cluster
}

// startCluster starts one server and the agents of cfg. It skips the test if Ray is not installed,
// or if Ray could reach another host.
func startCluster(t *testing.T, cfg rig.Config) *testCluster {
	if os.Getenv(environmentEnv) == "" {
		t.Skip("make e2e-ray installs Ray and runs this test")
	}
	interfaces, err := net.Interfaces()
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range interfaces {
		if i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0 {
			t.Skipf("interface %s may have a route out of the network namespace; run make e2e-ray as root", i.Name)
		}
	}
	cfg.Servers, cfg.Devices = 1, "4xH100-80GB"
	// The agents offer more than the jobs request, so Ray cannot pass by detecting the node's resources.
	cfg.AgentArgs = func(int) []string { return []string{"--cpu", "16", "--memory", "32Gi"} }
	return &testCluster{fixture.StartWithTimeout(t, cfg, 15*time.Minute)}
}

// submit starts a Ray job with the given job-file fields, and returns the job's ID. TESTDATA in
// fields stands for the path of the directory testdata.
func (c *testCluster) submit(name, fields string) string {
	c.T.Helper()
	testdata, err := filepath.Abs("testdata")
	c.Must(err)
	// With Ray's defaults, its low-priority worker processes start too slowly on a busy machine.
	const common = "framework: ray\nenv: {GLOO_SOCKET_IFNAME: lo, RAY_TRAIN_WORKER_GROUP_START_TIMEOUT_S: 600, " +
		"RAY_raylet_start_wait_time_s: 300, RAY_worker_niceness: 0, RAY_enable_worker_prestart: 0, RAY_prestart_worker_first_driver: 0}\n"
	file := filepath.Join(c.T.TempDir(), "job.yaml")
	c.Must(os.WriteFile(file, []byte(common+strings.ReplaceAll(fields, "TESTDATA", testdata)), 0o644))
	return c.submitFile(name, file)
}

// submitFile submits a job file from a shell in which Ray's environment is active.
func (c *testCluster) submitFile(name, file string) string {
	c.T.Helper()
	environment := os.Getenv(environmentEnv)
	run := c.Command(c.Ctx, "run", "--name", name, file)
	run.Env = append(run.Environ(), "VIRTUAL_ENV="+environment, "PATH="+environment+"/bin:/usr/bin:/bin")
	if out, err := run.CombinedOutput(); err != nil {
		c.T.Fatalf("llmos run failed: %v\n%s", err, out)
	}
	job := name + "-1"
	log, err := os.Create(c.logPath(job))
	c.Must(err)
	defer log.Close()
	follow := c.Command(c.Ctx, "logs", "--follow", job)
	follow.Stdout, follow.Stderr = log, log
	c.startInBackground(follow)
	c.T.Cleanup(func() { c.T.Logf("llmos logs --follow %s:\n%s", job, c.readLog(job)) })
	return job
}

// startInBackground starts cmd, and kills it when the test ends.
func (c *testCluster) startInBackground(cmd *exec.Cmd) {
	c.Must(cmd.Start())
	c.T.Cleanup(func() {
		_ = cmd.Process.Kill() // the command may have ended with its job
		_ = cmd.Wait()
	})
}

func (c *testCluster) logPath(job string) string { return filepath.Join(c.Dir, job+".log") }

// readLog returns the output of all attempts that `llmos logs --follow` has printed so far.
func (c *testCluster) readLog(job string) string {
	log, err := os.ReadFile(c.logPath(job))
	c.Must(err)
	return string(log)
}

// waitForLog waits until the job's log contains text, and returns the log. Unlike fixture's
// WaitForLog, it allows for Ray's slow start and fails as soon as the job ends without the text.
func (c *testCluster) waitForLog(job, text string) (log string) {
	c.T.Helper()
	c.WaitForJob(job, "the output "+text, func(view *pb.JobView) bool {
		log = c.readLog(job)
		if client.Finished(view.GetJob().GetState()) { // the last lines may still be in transit
			log += c.MustRun("logs", job)
		}
		return strings.Contains(log, text)
	})
	return log
}

// waitForEnd waits until the job has ended in the given state, and has left no processes.
func (c *testCluster) waitForEnd(job string, want pb.JobState) *pb.JobView {
	c.T.Helper()
	view := c.WaitForJob(job, "the end", func(v *pb.JobView) bool { return client.Finished(v.GetJob().GetState()) })
	if view.Job.State != want {
		c.T.Fatalf("job %s ended in state %v (%s), want %v", job, view.Job.State, view.Job.Reason, want)
	}
	wait.For(c.T, "the exit of the job's processes", func() bool {
		leaks, err := c.NewLeakChecker(job).Leaks()
		return err == nil && len(leaks) == 0
	})
	return view
}

// loseNodeOfRank kills the host of one rank, and adds an agent that can replace the host.
func (c *testCluster) loseNodeOfRank(job string, rank int32) {
	c.T.Helper()
	view := c.WaitForJob(job, "the tasks", func(v *pb.JobView) bool { return len(v.GetTasks()) > 0 })
	task := view.Tasks[slices.IndexFunc(view.Tasks, func(t *pb.Task) bool { return t.Rank == rank && t.Epoch == view.Job.Epoch })]
	c.Agents[slices.IndexFunc(c.Agents, func(p *rig.Process) bool { return p.HasTask(task.Id) })].KillHost()
	_, err := c.AddAgent(c.Ctx, len(c.Agents))
	c.Must(err)
}
