package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// hookDir holds a test's hook scripts and the files through which the test controls them.
type hookDir struct {
	t   *testing.T
	dir string
}

func (d hookDir) path(name string) string { return filepath.Join(d.dir, name) }

// script writes a shell script that runs in the directory, and returns its path.
func (d hookDir) script(name, body string) string {
	if err := os.WriteFile(d.path(name), []byte("#!/bin/sh\ncd "+d.dir+"\n"+body+"\n"), 0o755); err != nil {
		d.t.Fatal(err)
	}
	return d.path(name)
}

func (d hookDir) create(name string) { d.script(name, "") }

func (d hookDir) remove(name string) {
	if err := os.Remove(d.path(name)); err != nil {
		d.t.Fatal(err)
	}
}

func (d hookDir) read(name string) string {
	text, _ := os.ReadFile(d.path(name)) // a hook may not have written the file yet
	return string(text)
}

func (d hookDir) waitFor(name, text string) {
	d.t.Helper()
	wait.For(d.t, fmt.Sprintf("%q in %s", text, name), func() bool { return strings.Contains(d.read(name), text) })
}

func TestPrologAndEpilogSurroundTasksAndDrainNode(t *testing.T) {
	skipIfShort(t)
	d := hookDir{t, t.TempDir()}
	const record = `echo "$LLMOS_HOOK $LLMOS_JOB_ID" >> log; env > $LLMOS_HOOK.env; `
	args := []string{"--prolog", d.script("prolog", record+`[ ! -e bad-prolog ] || { echo no scratch; exit 4; }`),
		"--epilog", d.script("epilog", record+`while [ -e slow-epilog ]; do sleep 0.05; done; [ ! -e bad-epilog -o $LLMOS_TASK_STATE = failed ] || { echo GPU busy; exit 1; }`)}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "1xH100-80GB", AgentArgs: func(int) []string { return args }}, testTimeout)
	agent := c.Agents[0]
	submit := func(name, script string) {
		mustRun(t, c, "run", writeJobFile(t, "name: "+name+"\nretries: 0\nenv: {JOB_VALUE: x}\nresources: {gpus: 1, cpu: 100m}\ncommand: [sh, -c, '"+script+"']\n"))
	}

	// The epilog keeps the GPU from the second job, even across a crash of the agent.
	d.create("slow-epilog")
	submit("first", "exit 7")
	d.waitFor("epilog.env", "LLMOS_JOB_ID=first-1")
	submit("second", "true")
	c.waitForPendingReason("second-1")
	for _, want := range []string{"LLMOS_EXIT_CODE=7", "LLMOS_QUEUE=default", "LLMOS_RANK=0", "SLURM_JOB_ID=1", "SLURM_JOB_GPUS=0", "SLURM_JOB_EXIT_CODE2=7:0"} {
		d.waitFor("epilog.env", want+"\n")
	}
	if env := d.read("prolog.env") + d.read("epilog.env"); strings.Contains(env, "JOB_VALUE") || strings.Contains(env, "LLMOS_JOB_USER=\n") {
		t.Errorf("the hooks got a variable of the job, or no user:\n%s", env)
	}
	agent.Kill()
	c.Must(agent.Start())
	d.waitFor("log", "epilog first-1\nepilog first-1\n")
	d.remove("slow-epilog")
	c.waitForSuccess("second-1")
	if got, want := d.read("log"), "prolog first-1\nepilog first-1\nepilog first-1\nprolog second-1\nepilog second-1\n"; got != want {
		t.Errorf("the hooks ran in this order:\n%swant:\n%s", got, want)
	}

	// A failed prolog costs no retry, and a failed epilog does not change the job's result.
	d.create("bad-prolog")
	submit("third", "true")
	c.WaitForOutput(agent.Name+" is drained: the prolog exited with code 4: no scratch", "status")
	c.WaitForOutput("on "+agent.Name+", the prolog exited with code 4: no scratch", "why", "third-1")
	d.create("bad-epilog")
	d.remove("bad-prolog")
	mustRun(t, c, "repair", agent.Name)
	c.waitForSuccess("third-1")
	c.WaitForOutput(agent.Name+" is drained: the epilog exited with code 1: GPU busy", "status")
	if s := runCLI(t, c, "drain", agent.Name, "--undo"); s.code == 0 || !strings.Contains(s.stderr, "llmos repair "+agent.Name) {
		t.Errorf("llmos drain --undo returned %v, want an error that suggests llmos repair", s)
	}
	d.remove("bad-epilog")
	mustRun(t, c, "repair", agent.Name)
	wait.For(t, "the drain to end", func() bool { return !strings.Contains(mustRun(t, c, "nodes"), "drain") })
}

func TestHungHooksDrainOnlyShareOfCluster(t *testing.T) {
	skipIfShort(t)
	d := hookDir{t, t.TempDir()}
	args := []string{"--health-check", d.script("check", `[ ! -e hang ] || sleep 600`), "--health-interval", "1s", "--health-timeout", "1s",
		"--epilog", d.script("epilog", "sleep 600"), "--hook-timeout", "1s"}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 2, Devices: "none", AgentArgs: func(int) []string { return args }}, testTimeout)
	job := c.submit(c.newJobSpec("train", 1, 0))
	c.waitForRunning(job)

	d.create("hang")
	c.WaitForOutput("is drained: the health check timed out after 1s", "status")
	c.WaitForOutput("is over the drain limit and still accepts tasks: the health check timed out after 1s", "status")
	mustRun(t, c, "config", "set", "health.max_drained=100%")
	if status := mustRun(t, c, "status"); strings.Count(status, "is drained") != 2 {
		t.Errorf("with a limit of 100%%, llmos status printed:\n%swant 2 drained nodes", status)
	}
	d.remove("hang")
	wait.For(t, "the drains to end", func() bool { return !strings.Contains(mustRun(t, c, "nodes"), "drain") })
	if v := c.getJob(job); !isRunning(v) || v.Job.Epoch != 1 {
		t.Errorf("the drains interrupted the job: %v", v.Job)
	}
	c.finishJob("train")
	c.waitForSuccess(job)
	c.WaitForOutput("is drained: the epilog timed out after 1s", "status")

	if s := runProgram(t, nil, c.LLMOS(), "agent", "--data-dir", t.TempDir(), "--prolog", d.dir); s.code != 2 || !strings.Contains(s.stderr, "is not a file") {
		t.Errorf("an agent with a directory as its prolog returned %v, want exit code 2", s)
	}
}

func TestOneJobDrainsOnlyShareOfCluster(t *testing.T) {
	skipIfShort(t)
	d := hookDir{t, t.TempDir()}
	script := d.script("hook", `[ ! -e $LLMOS_HOOK-$LLMOS_JOB_NAME ] || { echo no project directory; exit 1; }`)
	args := []string{"--prolog", script, "--epilog", script}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 3, Devices: "1xH100-80GB", AgentArgs: func(int) []string { return args }}, testTimeout)
	submit := func(name, fields string) {
		mustRun(t, c, "run", writeJobFile(t, "name: "+name+"\n"+fields+"\nresources: {gpus: 1, cpu: 100m}\ncommand: [\"true\"]\n"))
	}
	repairAll := func() {
		for _, agent := range c.Agents {
			mustRun(t, c, "repair", agent.Name)
		}
		wait.For(t, "the failures to end", func() bool { return !strings.Contains(mustRun(t, c, "status"), "no project directory") })
	}

	d.create("prolog-sweep")
	submit("sweep", "array: 5")
	c.WaitForOutput("llmos update sweep-1 --release", "why", "sweep-1")
	c.WaitForOutput("the prolog exited with code 1: no project directory", "why", "sweep-1_4")
	if status := mustRun(t, c, "status"); strings.Count(status, "is drained") > 1 {
		t.Errorf("the array drained more than one node:\n%s", status)
	}
	d.remove("prolog-sweep")
	mustRun(t, c, "update", "sweep-1", "--release")
	repairAll()
	c.waitForSuccess("sweep-1")

	// The agents keep retrying the failed epilogs, and two of the nodes still run other jobs.
	d.create("epilog-gang")
	submit("gang", "count: 3")
	c.waitForSuccess("gang-1")
	submit("other", "count: 2")
	c.waitForSuccess("other-1")
	status := mustRun(t, c, "status")
	if strings.Count(status, "is drained") != 1 || strings.Count(status, "still accepts tasks") != 2 {
		t.Errorf("llmos status printed:\n%swant 1 drained node and 2 nodes over the limit", status)
	}
	repairAll()
}

func TestRejectedArrayLeavesOnlyNodeToOtherJobs(t *testing.T) {
	skipIfShort(t)
	t.Parallel() // the test mostly waits for the prolog's backoff
	d := hookDir{t, t.TempDir()}
	args := []string{"--prolog", d.script("prolog", `[ $LLMOS_JOB_NAME != rejected ] || { echo no allocation; exit 1; }`)}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "1xH100-80GB", AgentArgs: func(int) []string { return args }}, testTimeout)
	const fields = "\nresources: {gpus: 1, cpu: 100m}\ncommand: [\"true\"]\n"
	mustRun(t, c, "run", writeJobFile(t, "name: rejected\narray: 50"+fields))
	c.WaitForOutput("no allocation", "why", "rejected-1_0")
	mustRun(t, c, "run", writeJobFile(t, "name: healthy"+fields))
	c.waitForSuccess("healthy-1")
	c.WaitForOutput("which excludes "+c.Agents[0].Name, "why", "rejected-1_0")
}

func TestJobScopeRunsHooksOncePerNode(t *testing.T) {
	skipIfShort(t)
	d := hookDir{t, t.TempDir()}
	script := d.script("hook", `env > $LLMOS_HOOK.env; echo "$LLMOS_HOOK $SLURM_JOB_GPUS" >> log`)
	args := []string{"--prolog", script, "--epilog", script, "--hook-scope", "job"}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "2xH100-80GB", AgentArgs: func(int) []string { return args }}, testTimeout)
	agent := c.Agents[0]
	job := c.submit(c.newJobSpec("train", 2, 1))
	c.waitForRunning(job)
	agent.Kill()
	c.Must(agent.Start())
	c.finishJob("train")
	c.waitForSuccess(job)
	if got, want := d.read("log"), "prolog 0,1\nepilog 0,1\n"; got != want {
		t.Errorf("the hooks ran as %q, want %q", got, want)
	}
	for _, want := range []string{"LLMOS_RANK=0", "SLURM_NODELIST=" + agent.Name, "SLURM_JOB_NUM_NODES=1", "SLURM_JOB_RESTART_COUNT=0", "SLURM_JOB_ACCOUNT=default"} {
		if env := d.read("epilog.env"); !strings.Contains(env, want+"\n") {
			t.Errorf("the epilog did not get %s:\n%s", want, env)
		}
	}
	if s := runProgram(t, nil, c.LLMOS(), "agent", "--data-dir", t.TempDir(), "--hook-scope", "node"); s.code != 2 || !strings.Contains(s.stderr, "must be task or job") {
		t.Errorf("an agent with an invalid scope returned %v, want exit code 2", s)
	}
}
