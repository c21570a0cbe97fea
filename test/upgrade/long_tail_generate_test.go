package upgrade

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// TestGenerateDataDirFixtureWithLongTail runs a cluster of a release until its server has committed
// minTailEntries after the last snapshot. It then records what the server reports, kills the server and
// archives the data directory. To write an archive in testdata, run this in test/upgrade:
//
//	LLMOS_TEST_BASE=COMMIT LLMOS_TEST_STORE=testdata/COMMIT-tail.tar.gz go test -run 'TestGenerateDataDirFixtureWithLongTail$'
func TestGenerateDataDirFixtureWithLongTail(t *testing.T) {
	file := os.Getenv(storeEnv)
	if file == "" {
		t.Skip("set LLMOS_TEST_STORE to regenerate an archive in testdata")
	}
	file, err := filepath.Abs(file)
	if err != nil {
		t.Fatal(err)
	}
	base := baseRelease(t)
	c := fixture.Start(t, rig.Config{Bin: buildRelease(t.Context(), t, base), Servers: 1, Agents: 2, Devices: "2xH100-80GB",
		Timing: "fast", NoSharedDir: true, ExtraServerArgs: []string{"--snapshot-threshold", "1"}})
	root, err := rig.Root()
	c.Must(err)
	t.Chdir("/") // jobs inherit this directory, so it must exist on every machine
	c.MustRun("queue", "apply", filepath.Join(root, "deploy", "jobs", "queues.yaml"))
	w := &tailWorkload{t: t, c: c, stateVersion: base.StateVersion}
	w.runRound()
	waitForSnapshot(c.Ctx, t, c, "no-such-job")

	server := c.Servers[0]
	server.Kill()
	c.Must(server.StartWith("--snapshot-threshold", "1000000"))
	c.Must(c.WaitReady(c.Ctx))
	// Raft also writes entries without commands, which do not count.
	end := w.stateIndex() + minTailEntries + 10
	c.MustRun("run", "--name", "minutely", "--cpu", "10m", "--cron", "* * * * *", "--", "true")
	for w.stateIndex() < end {
		w.runRound()
	}
	c.WaitForJob("minutely-1", "start a run", hasStartedCronRun)
	c.MustRun("stop", "minutely-1")
	w.leaveUnfinishedJobs()

	var report releasedReport
	wait.NoError(t, func() error {
		status, err := c.Status(c.Ctx)
		c.Must(err)
		report = releasedReport{Index: status.StateIndex, Hash: status.StateHash, Objects: describeObjects(c, base)}
		if status.JobsRunning > unfinishedRunningJobs || w.stateIndex() != report.Index {
			return fmt.Errorf("the cluster is still changing at index %d, with %d running jobs", report.Index, status.JobsRunning)
		}
		return nil
	})
	server.Kill()
	c.Must(report.write(c.Dir))
	// Only the agents' absence keeps the reported jobs unchanged, so the archive omits their directories.
	pack := exec.Command("tar", "-I", "gzip -9", "-cf", file, "-C", c.Dir, "--exclude=lock", "server1", "client", reportFile)
	if out, err := pack.CombinedOutput(); err != nil {
		t.Fatalf("tar failed: %v: %s", err, out)
	}
}

// tailWorkload fills a Raft log with the kinds of work that a release supports.
type tailWorkload struct {
	t            *testing.T
	c            *fixture.Cluster
	stateVersion uint32
	round        int
}

func (w *tailWorkload) stateIndex() uint64 {
	status, err := w.c.Status(w.c.Ctx)
	w.c.Must(err)
	return status.StateIndex
}

// name returns the name of an object in the current round.
func (w *tailWorkload) name(kind string) string { return fmt.Sprintf("%s%d", kind, w.round) }

// run runs an llmos command whose arguments contain no spaces.
func (w *tailWorkload) run(format string, args ...any) {
	w.t.Helper()
	w.c.MustRun(strings.Fields(fmt.Sprintf(format, args...))...)
}

// submit submits a shell script with the given lines of a job file, and returns the job's name.
func (w *tailWorkload) submit(kind, script string, fields ...string) (job string) {
	w.t.Helper()
	job = w.name(kind)
	file := filepath.Join(w.t.TempDir(), "job.yaml")
	text := fmt.Sprintf("name: %s\ncommand: [sh, -c, %q]\nlost_after: 1h\n%s\n", job, script, strings.Join(fields, "\n"))
	w.c.Must(os.WriteFile(file, []byte(text), 0o644))
	w.c.MustRun("run", file)
	return job
}

func (w *tailWorkload) runRound() {
	w.round++
	w.changeContent()
	w.runJobs()
	w.changeSettings()
	if w.stateVersion >= 6 {
		w.changeRights()
	}
}

func (w *tailWorkload) changeContent() {
	file := filepath.Join(w.t.TempDir(), "weights")
	w.c.Must(os.WriteFile(file, []byte(w.name("weights")), 0o644))
	w.run("data push %s model:%s", file, w.name("v"))
	w.run("data tag model:%s prod", w.name("v"))
	w.run("data push %s %s", file, w.name("scratch"))
	if w.round%2 == 0 {
		w.run("data rm --all %s", w.name("scratch"))
	}
}

func (w *tailWorkload) runJobs() {
	const small, oneGPU = "resources: {cpu: 10m}", "resources: {cpu: 10m, gpus: 1}"
	saves := w.submit("saves", saveAndSleepScript, oneGPU, "checkpoint: {every: 1h}", "retries: 3")
	fails := w.submit("fails", "exit 3", small, "retries: 1")
	writes := w.submit("writes", "mkdir out; echo "+w.name("result")+" >out/result", small,
		"inputs: model", "outputs: [{path: out, artifact: result, tag: best}]")
	finishing := []string{
		saves, fails, writes,
		w.submit("gang", "true", oneGPU, "count: 2", "queue: vision/detection"),
		w.submit("array", "test $LLMOS_ARRAY_INDEX != 3", small, "retries: 0", "array: {count: 16, parallel: 1}"),
		w.submit("follows", "true", small, "queue: language", "after: ["+writes+"]"),
		w.submit("unmet", "true", small, "after: ["+saves+"]"),
	}
	stopped := w.submit("stopped", "true", small, "after: ["+saves+"]")
	if w.stateVersion >= 6 {
		w.run("update %s --hold", stopped)
	}
	w.run("stop %s", stopped)
	w.c.WaitForJob(saves, "save a checkpoint", hasSavedCheckpoint)
	if w.round%3 == 0 {
		w.restartByDrain(saves)
	}
	w.run("stop %s", saves)
	for _, job := range finishing {
		w.c.WaitForJob(job, "finish", isFinished)
	}
}

// restartByDrain drains the node of a job, and waits for the job's next attempt.
func (w *tailWorkload) restartByDrain(job string) {
	before := w.c.WaitForJob(job, "run", isRunningAfterEpoch(0))
	node := before.Tasks[0].NodeId
	w.run("drain %s --now --reason fan", node)
	w.c.WaitForJob(job, "restart", isRunningAfterEpoch(before.Job.Epoch))
	w.run("drain %s --undo", node)
}

func (w *tailWorkload) changeSettings() {
	w.run("key create --quiet --name %s", w.name("key"))
	w.run("reserve %s --start 2031-11-28T06:00 --for 1h --nodes 1", w.name("window"))
	w.run("reserve rm %s", w.name("window"))
	file := filepath.Join(w.t.TempDir(), "queues.yaml")
	w.c.Must(os.WriteFile(file, fmt.Appendf(nil, "queues: [{name: %s, weight: %d}]\n", w.name("team"), w.round), 0o644))
	w.run("queue apply %s", file)
	if w.round%2 == 0 {
		w.run("key rm %s", w.name("key"))
		w.run("queue rm %s", w.name("team"))
	}
}

func (w *tailWorkload) changeRights() {
	user := w.name("user")
	w.run("user add %s --role member --queue language", user)
	w.run("user role %s operator --queue vision", user)
	switch w.round % 3 {
	case 0:
		w.run("user revoke %s", user)
	case 1:
		w.run("user role %s none --queue language", user)
	}
}

// unfinishedRunningJobs is the number of jobs that leaveUnfinishedJobs leaves running.
const unfinishedRunningJobs = 1

// leaveUnfinishedJobs submits jobs whose state does not change while the cluster has no agents.
func (w *tailWorkload) leaveUnfinishedJobs() {
	running := w.submit("running", saveAndSleepScript, "resources: {cpu: 10m, gpus: 1}", "checkpoint: {every: 1h}")
	w.submit("pending", "true", "after: ["+running+"]", "inputs: model")
	w.c.WaitForJob(running, "save a checkpoint", hasSavedCheckpoint)
}

func hasSavedCheckpoint(v *pb.JobView) bool { return v.Job.SavedMs > 0 }

func hasStartedCronRun(v *pb.JobView) bool { return v.Job.Copies > 0 }

func isFinished(v *pb.JobView) bool { return state.IsJobFinished(v.Job.State) }

func isRunningAfterEpoch(epoch uint64) func(*pb.JobView) bool {
	return func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_RUNNING && v.Job.Epoch > epoch }
}
