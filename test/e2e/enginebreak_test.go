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
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/rig"
)

// breaksVariable is the environment variable that sets how many times the container runtime is
// stopped, killed and upgraded. By default, the test injects each failure once, spread across the
// runtimes.
const breaksVariable = "LLMOS_TEST_ENGINE_BREAKS"

// steps is a shell script that simulates a training job and saves a checkpoint every ten steps.
const steps = `n=0; [ -n "$LLMOS_RESUME" ] && n=$(cat "$LLMOS_RESUME/n")
echo "attempt $LLMOS_EPOCH of rank $RANK began at $n"
save() { busybox mkdir ckpt/.new; echo $n > ckpt/.new/n; busybox mv ckpt/.new ckpt/step-$n; }
trap 'exit 0' TERM
while sleep 0.1; do n=$((n+1)); [ $((n%10)) = 0 ] && save; done`

// TestJobsSurviveContainerRuntimeRestart stops, kills and upgrades the container runtime under a
// two-rank training job, a service and a shell. The training job has no retries, but may lose only
// the steps since its last checkpoint. The service and the shell must work again afterwards, and no
// container may be left behind.
func TestJobsSurviveContainerRuntimeRestart(t *testing.T) {
	slow(t)
	breaks, err := strconv.Atoi(os.Getenv(breaksVariable))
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
			w := underEngine(t, c.kind, c.ends, time.Duration(max(1, breaks))*testTimeout)
			if breaks == 0 {
				w.broken(t, engineBreaks[i%len(engineBreaks)])
			}
			for range breaks {
				for _, b := range engineBreaks {
					w.broken(t, b)
				}
			}
			w.leaves(t)
		})
	}
}

// containersOfWork is the number of containers that the workload uses: two ranks, their
// shared-memory container, the service and the shell.
const containersOfWork = 5

// engineBreak is one way to make the container runtime fail.
type engineBreak struct {
	name string
	goes func(*rig.Engine) error
}

var engineBreaks = []engineBreak{
	{"killed", func(e *rig.Engine) error { e.Kill(); return nil }},
	{"stopped", func(e *rig.Engine) error { e.Stop(); return nil }},
	{"upgraded", func(e *rig.Engine) error { e.Stop(); return e.Replace() }},
}

// work is the workload that runs while the container runtime fails: a training job, a service and a
// shell.
type work struct {
	*desk
	engine    *rig.Engine
	training  string
	shell     *visit
	site, key string // the service's URL and API key
	epoch     uint64 // epoch of the training job's current attempt
}

func underEngine(t *testing.T, kind string, ends bool, most time.Duration) *work {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), most)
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
	if ends {
		e.Stop()
		e.StopsContainers = true
		if err := e.Start(ctx); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("LLMOS_ENGINE", e.Socket)
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	port, err := rig.FreePort()
	if err != nil {
		t.Fatal(err)
	}
	door := "127.0.0.1:" + strconv.Itoa(port)
	c, err := rig.Start(ctx, rig.Config{Bin: bin, Dir: t.TempDir(), Servers: 1, Agents: 1, Devices: "2xH100-80GB", Timing: "fast",
		ServerArgs: func(int) []string { return []string{"--gateway", door} }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			logTails(t, c)
		}
		c.Close()
	})
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cl.Close() })
	w := &work{desk: &desk{t: t, ctx: ctx, c: c, cl: cl, dir: t.TempDir()}, engine: e, site: "http://" + door + "/services/site/word"}
	w.key = strings.TrimSpace(llmos(t, c, "key", "create", "--name", "test", "--quiet").out)
	w.begin()
	return w
}

// begin starts the training job, the service and the shell.
func (w *work) begin() {
	w.t.Helper()
	train := w.job("train", 2, 1)
	train.Roles[0].Image, train.Roles[0].Command = rig.EngineImage, []string{"sh", "-c", steps}
	// Both ranks save checkpoints. If Ranks were unset, the first checkpoint would count as
	// complete as soon as the faster rank had saved it.
	train.Checkpoint = &pb.CheckpointSpec{Path: "ckpt", Keep: 3, Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_EACH}
	w.training = w.submit(train)
	if s := llmos(w.t, w.c, "serve", "--name", "site", "--image", rig.EngineImage, "--cpu", "10m", "--memory", "16Mi", "--",
		"sh", "-c", `echo hello > word; exec busybox httpd -f -p $LLMOS_PORT_HTTP`); s.code != 0 {
		w.t.Fatal(s)
	}
	w.openShell()
	w.see(w.training, "running", running)
	w.epoch = w.view(w.training).Job.Epoch
	w.answers()
}

// saved returns the training step of the job's latest usable checkpoint.
func (w *work) saved() int64 {
	w.t.Helper()
	list, err := w.api().ListCheckpoints(w.ctx, &pb.ListCheckpointsRequest{JobId: w.training})
	if err != nil {
		w.t.Fatal(err)
	}
	step := int64(0)
	for _, c := range list.Checkpoints {
		if c.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD {
			step = max(step, c.Step)
		}
	}
	return step
}

func (w *work) answers() {
	w.t.Helper()
	last := ""
	if !eventually(func() bool {
		last = w.ask()
		return last == "hello\n"
	}) {
		w.t.Fatalf("the service answers %q: %s", last, llmos(w.t, w.c, "why", "-v", "site").out)
	}
}

// ask sends a request to the service, and returns the response or the error text.
func (w *work) ask() string {
	r, err := http.NewRequestWithContext(w.ctx, http.MethodGet, w.site, nil)
	if err != nil {
		w.t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+w.key)
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		return err.Error()
	}
	defer answer.Body.Close()
	body, _ := io.ReadAll(answer.Body)
	return string(body)
}

func (w *work) openShell() {
	w.t.Helper()
	w.shell = w.enter("shell", "--name", "desk", "--image", rig.EngineImage, "--cpu", "10m", "--memory", "16Mi")
}

// visit is an interactive shell session inside a task.
type visit struct {
	cmd  *exec.Cmd
	in   io.WriteCloser
	said *bufio.Reader
	errs bytes.Buffer
}

// enter opens a shell session with the given llmos command and types one line into it.
func (w *work) enter(verb ...string) *visit {
	w.t.Helper()
	v := &visit{cmd: w.c.Command(w.ctx, append(verb, "--", "sh")...)}
	v.cmd.Stderr = &v.errs
	in, err := v.cmd.StdinPipe()
	if err != nil {
		w.t.Fatal(err)
	}
	out, err := v.cmd.StdoutPipe()
	if err != nil {
		w.t.Fatal(err)
	}
	v.in, v.said = in, bufio.NewReader(out)
	if err := v.cmd.Start(); err != nil {
		w.t.Fatal(err)
	}
	_, _ = fmt.Fprintln(in, "touch kept; echo $((40+2))")
	if line, err := v.said.ReadString('\n'); line != "42\n" {
		_ = v.cmd.Wait()
		w.t.Fatalf("llmos %v says %q (%v): %s", verb, line, err, v.errs.String())
	}
	return v
}

// isCut waits until the shell session ends, and checks that the CLI reported the reason.
func (w *work) isCut(v *visit) {
	w.t.Helper()
	_, _ = io.Copy(io.Discard, v.said)
	_ = v.cmd.Wait()
	if said := v.errs.String(); !strings.Contains(said, "was stopped or restarted") && !strings.Contains(said, "the task has exited") {
		w.t.Errorf("the shell ended and said %q", said)
	}
}

// broken injects failure b into the container runtime and checks that the workload recovers.
func (w *work) broken(t *testing.T, b engineBreak) {
	t.Helper()
	began := time.Now()
	waitFor(t, "a first checkpoint", func() bool { return w.saved() > 0 })
	saved := w.saved()
	if err := b.goes(w.engine); err != nil {
		t.Fatal(err)
	}
	if err := w.engine.Start(w.ctx); err != nil {
		t.Fatal(err)
	}
	w.isCut(w.shell)
	before := w.epoch
	v := w.see(w.training, "running again", func(v *pb.JobView) bool { return running(v) && (v.Job.Epoch > before) == w.engine.StopsContainers })
	if w.epoch = v.Job.Epoch; w.epoch != before {
		w.goesOn(saved)
	}
	waitFor(t, "a further checkpoint", func() bool { return w.saved() > saved })
	w.answers()
	desk := w.see("desk", "running again", running)
	if desk.Job.Epoch > 1 != w.engine.StopsContainers {
		t.Errorf("the shell's job is in attempt %d", desk.Job.Epoch)
	}
	if s := llmos(t, w.c, "exec", "desk", "--", "ls"); !w.engine.StopsContainers && !strings.Contains(s.out, "kept") {
		t.Errorf("the shell's files: %+v", s)
	}
	w.shell = w.enter("exec", "desk")
	var there []string
	if !eventually(func() bool {
		var err error
		there, err = w.engine.Containers(w.ctx)
		return err == nil && len(there) == containersOfWork
	}) {
		t.Errorf("%d containers are there, and not %d: %v", len(there), containersOfWork, there)
	}
	if w.engine.StopsContainers { // restart backoff grows if a job repeatedly fails without progress
		w.closeShell()
		w.openShell()
	}
	t.Logf("%s: %.1f s", b.name, time.Since(began).Seconds())
}

// goesOn checks that every rank of the latest attempt resumed from the training step in saved, or
// from a later one.
func (w *work) goesOn(saved int64) {
	w.t.Helper()
	for rank := range 2 {
		began := regexp.MustCompile(fmt.Sprintf(`attempt %d of rank %d began at (\d+)`, w.epoch, rank))
		var m []string
		waitFor(w.t, began.String(), func() bool {
			m = began.FindStringSubmatch(llmos(w.t, w.c, "logs", "--rank", strconv.Itoa(rank), w.training).out)
			return m != nil
		})
		if at, _ := strconv.ParseInt(m[1], 10, 64); at < saved {
			w.t.Errorf("%s, and step %d was safe", m[0], saved)
		}
	}
}

// closeShell exits the shell and stops its job.
func (w *work) closeShell() {
	w.t.Helper()
	w.shell.in.Close()
	_ = w.shell.cmd.Wait()
	llmos(w.t, w.c, "stop", "desk") // a job started by llmos shell has already ended
	w.see("desk", "over", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
}

// leaves stops the workload and checks that no container is left behind.
func (w *work) leaves(t *testing.T) {
	t.Helper()
	w.closeShell()
	for _, name := range []string{"train", "site"} {
		if s := llmos(t, w.c, "stop", name); s.code != 0 {
			t.Error(s)
		}
	}
	var left []string
	if !eventually(func() bool {
		var err error
		left, err = w.engine.Containers(w.ctx)
		return err == nil && len(left) == 0
	}) {
		slices.Sort(left)
		t.Errorf("containers are left: %v", left)
	}
}
