// Package slurm tests `llmos slurm cluster` under real Slurm. `make e2e-slurm` runs the tests on
// the login node of the cluster that the script "cluster" starts.
package slurm

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/wait"
)

// wantNoLostStep checks that the job finished after the given number of attempts, and that each
// attempt started from the last step that the previous attempt had saved.
func (u *user) wantNoLostStep(attempts int) {
	u.Helper()
	starts, saved, event := 0, 0, ""
	for line := range strings.Lines(u.read("events")) {
		var step int
		if _, err := fmt.Sscan(line, &event, &step); err != nil {
			u.Fatal(err)
		}
		if event == "start" {
			u.Logf("attempt %d started at step %d; the last saved step was %d", starts+1, step, saved)
			if starts++; step < saved {
				u.Errorf("attempt %d started at step %d, want step %d", starts, step, saved)
			}
		}
		saved = step
	}
	if starts != attempts || event != "finished" {
		u.Errorf("the job had %d attempts and ended with the event %q, want %d attempts and the event finished", starts, event, attempts)
	}
}

// waitForMoreSteps waits until the running attempt has saved 2 more steps.
func (u *user) waitForMoreSteps(job string) {
	u.Helper()
	before := strings.Count(u.read("events"), "saved")
	u.waitForOutput(job, "the cluster is running")
	wait.For(u, "two more saved steps", func() bool { return strings.Count(u.read("events"), "saved") >= before+2 })
}

func TestJobFinishesInSecondAllocation(t *testing.T) {
	u := newUser(t)
	u.write("events.finish", "")
	job := u.sbatch("--nodes=2 --time=1 --requeue", "--requeue 1 --stop-before 35s project/train.yaml")
	u.wantExitCode(job, 0)
	for _, text := range []string{"time limit is near", "requeueing Slurm job " + job + " (1 of 1)", "was already submitted as job train-1", "job train-1: succeeded"} {
		u.wantText("the output", u.output(job), text)
	}
	u.wantText("the job's progress", u.read("events"), "stopped ")
	u.wantNoLostStep(2)
}

// killAllocation sends SIGKILL to all processes of the user. The test has its own PID namespace. The
// processes are stopped first, so that none observes the end of another.
func (u *user) killAllocation() {
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		for _, dir := range dirs {
			status, _ := os.ReadFile(dir + "/status")
			if pid, _ := strconv.Atoi(filepath.Base(dir)); strings.Contains(string(status), fmt.Sprintf("\nUid:\t%d\t", nobody)) {
				_ = syscall.Kill(pid, signal)
			}
		}
	}
}

func (u *user) waitForNodes(want string) {
	u.Helper()
	wait.NoError(u, func() error {
		got := u.query("nodes", "*sorted(v['node']['name'] + ':' + v['node']['state'][11:] + (':drained' if v['node'].get('drain') else '') for v in x['nodes'])")
		if got != want {
			return fmt.Errorf("the nodes are %q, want %q", got, want)
		}
		return nil
	})
}

// The job has no retries, so it fails if the end of an allocation uses one.
func TestJobSurvivesScancelAndSIGKILLOnChangingNodes(t *testing.T) {
	u := newUser(t)
	// The first attempt runs in slot 1, which the second allocation lacks.
	job := u.sbatch("--nodelist=node1,node2 --nodes=2", "--stay --requeue 5")
	u.waitForOutput(job, "the cluster is running")
	u.run("llmos drain node1.0")
	u.run("llmos run project/train.yaml")
	u.waitForText(job, "events", "saved 2")

	second := u.sbatch("--nodelist=node3", "")
	u.wantExitCode(second, 6)
	u.wantText("the output", u.output(second), "Slurm job "+job+" is using the state directory")

	u.run("scancel " + job)
	u.waitForEnd(job)
	u.wantText("the output", u.output(job), "to continue the jobs, submit the script again")
	u.wantText("the job's progress", u.read("events"), "stopped ")

	job = u.sbatch("--nodelist=node3", "")
	u.waitForMoreSteps(job)
	u.waitForNodes("node3.0:READY")
	u.wantText("the log of the first attempt", u.run("llmos logs --attempt 1 train-1"), "stopped ")
	u.killAllocation()
	u.waitForEnd(job)

	job = u.sbatch("--nodes=3", "")
	u.waitForMoreSteps(job)
	u.waitForNodes("node1.0:READY node2.1:READY node3.2:READY")
	u.write("events.finish", "")
	u.wantExitCode(job, 0)
	u.wantNoLostStep(3)
}

func TestNodesOfferOnlyTheGrant(t *testing.T) {
	u := newUser(t)
	if out, err := exec.Command("gcc", "-DPROFILES", "-shared", "-fPIC", "-o", u.home+"/bin/libnvidia-ml.so.1", "../../../agent/device/nvidia/testdata/nvml.c", "testdata/eight_gpus.c").CombinedOutput(); err != nil {
		t.Fatalf("cannot build the mock of NVML: %v\n%s", err, out)
	}
	u.env = append(u.env, "LD_LIBRARY_PATH="+u.home+"/bin")
	for _, c := range []struct{ flags, want string }{ // millicores, MiB and GPUs of each node
		{"--nodes=2 --ntasks=3 --cpus-per-task=2 --mem=3000", "(2000, 2700, 0) (4000, 2700, 0)"},
		{"--nodes=2 --cpus-per-task=3 --mem-per-cpu=1000 --gres=gpu:1", "(3000, 2700, 1) (3000, 2700, 1)"},
		{"--nodes=2 --ntasks=5 --gpus-per-task=1 --mem-per-gpu=1000", "(1000, 900, 1) (4000, 3600, 4)"},
		{"--nodes=2 --ntasks-per-node=1 --gpus=2", "(1000, 921, 1) (1000, 921, 1)"},
	} {
		job := u.sbatch(c.flags, "--stay")
		u.waitForOutput(job, "the cluster is running")
		wait.NoError(t, func() error {
			got := u.query("nodes", "*sorted((int(n['cpu_milli']), int(n['memory_bytes']) >> 20, len({d['parent'] or d['id'] for d in n['devices']})) for n in [v['node'] for v in x['nodes']] if not n.get('drain'))")
			if got != c.want {
				return fmt.Errorf("with %s, the nodes have %s, want %s", c.flags, got, c.want)
			}
			return nil
		})
		u.run("scancel " + job)
		u.waitForEnd(job)
	}
}

func TestClusterIsPrivateAndKeepsTheDefaultContext(t *testing.T) {
	u := newUser(t)
	u.write("fail.yaml", "command: [sh, -c, 'exit 3']\n")
	u.write("next.yaml", "command: ['true']\nafter: [fail]\n")
	job := u.sbatch("--nodes=1", "--state-dir other --client-dir logins next.yaml fail.yaml")
	u.wantExitCode(job, 1)
	u.wantText("the output", u.output(job), "job fail-1: failed")

	// An allocation can be killed before it has recorded a submission.
	u.run("rm other/submitted.json")
	job = u.sbatch("--nodes=1", "--state-dir other --client-dir logins next.yaml fail.yaml")
	u.wantExitCode(job, 1)
	u.wantText("the output", u.output(job), "job fail-1: failed")
	before := u.read("logins/client.json")

	job = u.sbatch("--nodes=2", "--client-dir logins --stay")
	u.waitForOutput(job, "--context slurm-2")
	if after := u.read("logins/client.json"); before == "" || after != before {
		t.Errorf("the default context changed from %q to %q, want no change", before, after)
	}
	if env := u.run("llmos run --client-dir logins --context slurm-2 --follow -- env"); !strings.Contains(env, "LLMOS_JOB_ID=") || strings.Contains(env, "SLURM") {
		t.Errorf("a task has the environment\n%s\nwant no Slurm variables", env)
	}
	if out, _ := u.try("grep -las 'llmos1[.]c-' /proc/[0-9]*/cmdline /proc/[0-9]*/environ slurm-*.out"); out != "" {
		t.Errorf("these files contain a token, want none:\n%s", out)
	}
	u.wantText("the mode of the state directory", u.run("stat -c %a state"), "700")
	u.run("scancel --batch --signal=TERM " + job)
	u.wantExitCode(job, 0)
}

func TestUnfinishedJobsAndFailedAgentsSetTheExitCode(t *testing.T) {
	u := newUser(t)
	job := u.sbatch("--nodes=2 --time=1", "--stop-before 45s project/train.yaml")
	u.wantExitCode(job, 75)

	u.run("echo corrupt >state/nodes/1/identity.json")
	job = u.sbatch("--nodes=2", "project/train.yaml")
	u.wantExitCode(job, 5)
	u.wantText("the output", u.output(job), "an agent failed")
}
