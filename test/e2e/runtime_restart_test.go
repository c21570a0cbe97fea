package e2e

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// runtimeFaultsEnv is the environment variable that sets how many times the container runtime is
// stopped, killed and upgraded. By default, the test injects each failure once, spread across the
// runtimes.
const runtimeFaultsEnv = "LLMOS_TEST_ENGINE_BREAKS"

// periodicSaveScript is a shell script that simulates a training job and saves a checkpoint every
// ten steps.
const periodicSaveScript = `n=0; [ -n "$LLMOS_RESUME" ] && n=$(cat "$LLMOS_RESUME/n")
echo "attempt $LLMOS_EPOCH of rank $RANK began at $n"
save() { busybox mkdir ckpt/.new; echo $n > ckpt/.new/n; busybox mv ckpt/.new ckpt/step-$n; }
trap 'exit 0' TERM
while sleep 0.1; do n=$((n+1)); [ $((n%10)) = 0 ] && save; done`

// TestJobsSurviveContainerRuntimeRestart stops, kills and upgrades the container runtime under a
// two-rank training job, a service and a shell. The training job has no retries, but may lose only
// the steps since its last checkpoint. The service and the shell must work again afterwards, and no
// container may be left behind.
func TestJobsSurviveContainerRuntimeRestart(t *testing.T) {
	skipIfShort(t)
	breaks, err := strconv.Atoi(os.Getenv(runtimeFaultsEnv))
	if err != nil {
		breaks = 0
	}
	for i, c := range []struct {
		name, kind string
		ends       bool
	}{{"docker", "docker", false}, {"docker ends its containers", "docker", true}, {"podman", "podman", false}} {
		t.Run(c.name, func(t *testing.T) {
			if why := rig.EngineSkipReason(c.kind); why != "" {
				t.Skip(why)
			}
			w := startContainerWorkload(t, c.kind, c.ends, time.Duration(max(1, breaks))*testTimeout)
			if breaks == 0 {
				w.injectFault(t, runtimeFaults[i%len(runtimeFaults)])
			}
			for range breaks {
				for _, b := range runtimeFaults {
					w.injectFault(t, b)
				}
			}
			w.stopAndCheckCleanup(t)
		})
	}
}

// workloadContainers is the number of containers that the workload uses: two ranks, their
// shared-memory container, the service and the shell.
const workloadContainers = 5

// runtimeFault is one way to make the container runtime fail.
type runtimeFault struct {
	name   string
	inject func(*rig.Engine) error
}

var runtimeFaults = []runtimeFault{
	{"killed", func(e *rig.Engine) error { e.Kill(); return nil }},
	{"stopped", func(e *rig.Engine) error { e.Stop(); return nil }},
	{"upgraded", func(e *rig.Engine) error { e.Stop(); return e.Replace() }},
}

// containerWorkload is the workload that runs while the container runtime fails: a training job, a
// service and a shell.
type containerWorkload struct {
	*testCluster
	engine          *rig.Engine
	training        string
	shell           *shellSession
	serviceURL, key string // the service's URL and API key
	epoch           uint64 // epoch of the training job's current attempt
}

func startContainerWorkload(t *testing.T, kind string, stopsContainers bool, timeout time.Duration) *containerWorkload {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	t.Cleanup(cancel)
	e, err := rig.StartEngine(ctx, kind)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := e.Remove(); err != nil {
			t.Error(err)
		}
	})
	if stopsContainers {
		e.Stop()
		e.StopsContainers = true
		if err := e.Start(ctx); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("LLMOS_ENGINE", e.Socket)
	gateway := fixture.FreeAddr(t)
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "2xH100-80GB",
		ServerArgs: func(int) []string { return []string{"--gateway", gateway} }}, timeout)
	w := &containerWorkload{testCluster: c, engine: e, serviceURL: "http://" + gateway + "/services/site/word"}
	w.key = strings.TrimSpace(runCLI(t, c, "key", "create", "--name", "test", "--quiet").stdout)
	w.submitJobs()
	return w
}

// submitJobs starts the training job, the service and the shell.
func (w *containerWorkload) submitJobs() {
	w.T.Helper()
	train := w.newJobSpec("train", 2, 1)
	train.Roles[0].Image, train.Roles[0].Command = rig.EngineImage, []string{"sh", "-c", periodicSaveScript}
	// Both ranks save checkpoints. If Ranks were unset, the first checkpoint would count as
	// complete as soon as the faster rank had saved it.
	train.Checkpoint = &pb.CheckpointSpec{Path: "ckpt", Keep: 3, Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_EACH}
	w.training = w.submit(train)
	if s := runCLI(w.T, w.testCluster, "serve", "--name", "site", "--image", rig.EngineImage, "--cpu", "10m", "--memory", "16Mi", "--",
		"sh", "-c", `echo hello > word; exec busybox httpd -f -p $LLMOS_PORT_HTTP`); s.code != 0 {
		w.T.Fatalf("llmos serve returned %v, want exit code 0", s)
	}
	w.openShell()
	w.WaitForJob(w.training, "the running state", isRunning)
	w.epoch = w.getJob(w.training).Job.Epoch
	w.waitForService()
}

// latestCheckpointStep returns the training step of the job's latest usable checkpoint.
func (w *containerWorkload) latestCheckpointStep() int64 {
	w.T.Helper()
	list, err := w.api().ListCheckpoints(w.Ctx, &pb.ListCheckpointsRequest{JobId: w.training})
	if err != nil {
		w.T.Fatal(err)
	}
	step := int64(0)
	for _, c := range list.Checkpoints {
		if c.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD {
			step = max(step, c.Step)
		}
	}
	return step
}

func (w *containerWorkload) waitForService() {
	w.T.Helper()
	wait.NoError(w.T, func() error {
		if got, want := w.requestService(), "hello\n"; got != want {
			why := runCLI(w.T, w.testCluster, "why", "-v", "site").stdout
			return fmt.Errorf("the service responded with %q, want %q\n%s", got, want, why)
		}
		return nil
	})
}

// requestService sends a request to the service, and returns the response or the error text.
func (w *containerWorkload) requestService() (responseBody string) {
	r, err := http.NewRequestWithContext(w.Ctx, http.MethodGet, w.serviceURL, nil)
	if err != nil {
		w.T.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+w.key)
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return string(body)
}

func (w *containerWorkload) openShell() {
	w.T.Helper()
	w.shell = w.startShellSession("shell", "--name", "desk", "--image", rig.EngineImage, "--cpu", "10m", "--memory", "16Mi")
}

// shellSession is an interactive shell session inside a task.
type shellSession struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *bufio.Reader
	stderr bytes.Buffer
}

// startShellSession opens a shell session with the given llmos command and types one line into it.
func (w *containerWorkload) startShellSession(args ...string) *shellSession {
	w.T.Helper()
	v := &shellSession{cmd: w.Command(w.Ctx, append(args, "--", "sh")...)}
	v.cmd.Stderr = &v.stderr
	in, err := v.cmd.StdinPipe()
	if err != nil {
		w.T.Fatal(err)
	}
	out, err := v.cmd.StdoutPipe()
	if err != nil {
		w.T.Fatal(err)
	}
	v.stdin, v.stdout = in, bufio.NewReader(out)
	if err := v.cmd.Start(); err != nil {
		w.T.Fatal(err)
	}
	_, _ = fmt.Fprintln(in, "touch kept; echo $((40+2))")
	if line, err := v.stdout.ReadString('\n'); line != "42\n" {
		_ = v.cmd.Wait()
		w.T.Fatalf("the shell of llmos %v printed %q (error: %v), want 42; stderr: %s", args, line, err, v.stderr.String())
	}
	return v
}

// waitForDisconnect waits until the shell session ends, and checks that the CLI reported the
// reason.
func (w *containerWorkload) waitForDisconnect(v *shellSession) {
	w.T.Helper()
	_, _ = io.Copy(io.Discard, v.stdout)
	_ = v.cmd.Wait()
	if output := v.stderr.String(); !strings.Contains(output, "was stopped or restarted") && !strings.Contains(output, "the task has exited") {
		w.T.Errorf("the disconnected shell printed %q, want a message that the container runtime stopped or the task exited", output)
	}
}

// injectFault injects failure b into the container runtime and checks that the workload recovers.
func (w *containerWorkload) injectFault(t *testing.T, b runtimeFault) {
	t.Helper()
	began := time.Now()
	wait.For(t, "a first checkpoint", func() bool { return w.latestCheckpointStep() > 0 })
	saved := w.latestCheckpointStep()
	if err := b.inject(w.engine); err != nil {
		t.Fatal(err)
	}
	if err := w.engine.Start(w.Ctx); err != nil {
		t.Fatal(err)
	}
	w.waitForDisconnect(w.shell)
	before := w.epoch
	v := w.WaitForJob(w.training, "a running attempt after the fault", func(v *pb.JobView) bool { return isRunning(v) && (v.Job.Epoch > before) == w.engine.StopsContainers })
	if w.epoch = v.Job.Epoch; w.epoch != before {
		w.checkRanksResumedFromStep(saved)
	}
	wait.For(t, "a further checkpoint", func() bool { return w.latestCheckpointStep() > saved })
	w.waitForService()
	shellJob := w.WaitForJob("desk", "a running attempt after the fault", isRunning)
	if shellJob.Job.Epoch > 1 != w.engine.StopsContainers {
		t.Errorf("the shell's job is in attempt %d, want a restart only if the runtime stops its containers", shellJob.Job.Epoch)
	}
	if s := runCLI(t, w.testCluster, "exec", "desk", "--", "ls"); !w.engine.StopsContainers && !strings.Contains(s.stdout, "kept") {
		t.Errorf("ls in the shell's job returned %v, want the file \"kept\" from before the fault", s)
	}
	w.shell = w.startShellSession("exec", "desk")
	w.waitForContainers(workloadContainers)
	if w.engine.StopsContainers { // restart backoff grows if a job repeatedly fails without progress
		w.closeShell()
		w.openShell()
	}
	t.Logf("%s: %.1f s", b.name, time.Since(began).Seconds())
}

// checkRanksResumedFromStep checks that every rank of the latest attempt resumed from the training step in
// saved, or from a later one.
func (w *containerWorkload) checkRanksResumedFromStep(saved int64) {
	w.T.Helper()
	for rank := range 2 {
		began := regexp.MustCompile(fmt.Sprintf(`attempt %d of rank %d began at (\d+)`, w.epoch, rank))
		var m []string
		wait.For(w.T, began.String(), func() bool {
			m = began.FindStringSubmatch(runCLI(w.T, w.testCluster, "logs", "--rank", strconv.Itoa(rank), w.training).stdout)
			return m != nil
		})
		if at, _ := strconv.ParseInt(m[1], 10, 64); at < saved {
			w.T.Errorf("the log has %q, want a start at or after the saved step %d", m[0], saved)
		}
	}
}

// closeShell exits the shell and stops its job.
func (w *containerWorkload) closeShell() {
	w.T.Helper()
	w.shell.stdin.Close()
	_ = w.shell.cmd.Wait()
	runCLI(w.T, w.testCluster, "stop", "desk") // a job started by llmos shell has already ended
	w.WaitForJob("desk", "the cancellation", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
}

// stopAndCheckCleanup stops the workload and checks that no container is left behind.
func (w *containerWorkload) stopAndCheckCleanup(t *testing.T) {
	t.Helper()
	w.closeShell()
	for _, name := range []string{"train", "site"} {
		if s := runCLI(t, w.testCluster, "stop", name); s.code != 0 {
			t.Errorf("llmos returned %v, want exit code 0", s)
		}
	}
	w.waitForContainers(0)
}

// waitForContainers waits until the container runtime has exactly want containers.
func (w *containerWorkload) waitForContainers(want int) {
	w.T.Helper()
	wait.NoError(w.T, func() error {
		containers, err := w.engine.Containers(w.Ctx)
		if err == nil && len(containers) != want {
			return fmt.Errorf("Containers() returned %v, want %d containers", containers, want)
		}
		return err
	})
}
