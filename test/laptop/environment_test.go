package laptop

import (
	"bufio"
	"cmp"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"llmos/test/rig"
)

// agentCount returns the size of the cluster that shares one build. `make e2e-laptop` uses 16
// agents.
func agentCount() int {
	n, _ := strconv.Atoi(os.Getenv("LLMOS_TEST_AGENTS"))
	return cmp.Or(n, 3)
}

func TestEnvironmentIsBuiltOnceForAllNodes(t *testing.T) {
	index := startIndex(t, nil)
	agents := agentCount()
	l := start(t, agents)
	l.write("requirements.txt", "-r base.txt\n", "base.txt", "greet\n", "venv/pyvenv.cfg", "",
		"job.yaml", "command: greet && tool\nworkdir: .\nsecrets: {PIP_INDEX_URL: {secret: index, env: true}}\nspread: node\ncount: "+strconv.Itoa(agents)+`
setup: |
  printf '#!/bin/sh\necho tool in %s\n' "$LLMOS_ENV" > "$LLMOS_ENV/bin/tool"
  chmod +x "$LLMOS_ENV/bin/tool"
`)
	l.useIndex(index)
	l.env = append(l.env, "VIRTUAL_ENV="+l.dir+"/venv", "PATH="+l.dir+"/venv/bin:"+os.Getenv("PATH"))
	l.llmos("plan", "job.yaml").expect(0, "would install the dependencies from requirements.txt", "!your active")
	l.llmos("run", "--name", "early", "job.yaml").expect(0, "installing the dependencies")
	out := l.llmos("run", "--follow", "job.yaml").expect(0, "Successfully installed greet", "!"+indexPassword).stdout
	for _, text := range []string{"hello from /", "tool in /"} {
		if n := strings.Count(out, text); n != agents {
			t.Errorf("%d tasks printed %q, want %d:\n%s", n, text, agents, out)
		}
	}
	l.llmos("wait", "early").expect(0)
	l.write("train.py", "print('an edit needs no build')")
	l.llmos("run", "--follow", "job.yaml").expect(0, "hello from", "!installing")
	if n := index.downloads.Load(); n != 1 {
		t.Errorf("the wheel was downloaded %d times, want 1", n)
	}

	l.write("base.txt", "no-such-package\n")
	l.llmos("run", "--follow", "--name", "broken", "--retries", "3", "job.yaml").expect(1, "No matching distribution found for no-such-package", "!attempt 2")
	l.llmos("logs", "broken").expect(0, "cannot install the dependencies from requirements.txt")
}

func TestBuildMovesToAnotherNodeIfItsNodeFails(t *testing.T) {
	started := make(chan struct{})
	index := startIndex(t, func(n int32, r *http.Request) {
		if n == 1 {
			close(started)
			<-r.Context().Done()
		}
	})
	l := start(t, 2)
	l.write("requirements.txt", "greet\n", "job.yaml", "command: greet\nworkdir: .\nlost_after: 1s\nsecrets: {PIP_INDEX_URL: {secret: index, env: true}}\n")
	l.useIndex(index)
	notices := l.llmos("run", "job.yaml").expect(0).stderr
	_, build, _ := strings.Cut(notices, " in job ")
	build = strings.Fields(build)[0]
	select {
	case <-started:
	case <-l.Ctx.Done():
		t.Fatal("the build downloaded nothing")
	}
	l.llmos("ps").expect(0, "building the environment in job "+build)
	for _, agent := range l.Agents {
		if agent.HasTask(build + ".e1.r0") {
			agent.KillHost()
		}
	}
	l.llmos("logs", "--follow", "job").expect(0, "hello from")
}

func TestSubmissionWaitsForABuildOfOtherFiles(t *testing.T) {
	proceed := make(chan struct{})
	index := startIndex(t, func(_ int32, r *http.Request) {
		select {
		case <-proceed:
		case <-r.Context().Done():
		}
	})
	l := start(t, 1)
	flags := []string{"run", l.useIndex(index), "-e", "PATH=" + installUV(t) + ":${PATH}", "--setup", "sh install.sh"}
	l.write("requirements.txt", "greet\n", "install.sh", `cp value "$LLMOS_ENV"`, "value", "first")
	command := []string{"--", "sh", "-c", `echo "value=$(cat "$LLMOS_ENV/value")"`}
	l.llmos(slices.Concat(flags, []string{"--name", "first"}, command)...).expect(0, "installing")
	l.llmos(slices.Concat(flags, []string{"-e", "SEED=2"}, command)...).expect(0, "installing", "!waiting")

	l.write("value", "second")
	cmd := l.Command(l.Ctx, slices.Concat(flags, []string{"--follow"}, command)...)
	cmd.Dir, cmd.Env = l.dir, append(cmd.Env, l.env...)
	out, err := cmd.StdoutPipe()
	if cmd.Stderr = cmd.Stdout; errors.Join(err, cmd.Start()) != nil {
		t.Fatal("cannot start llmos run", err)
	}
	r := result{t: t, command: "llmos run"}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if r.stdout += lines.Text() + "\n"; strings.HasPrefix(lines.Text(), "waiting for job") {
			close(proceed)
		}
	}
	_ = cmd.Wait()
	r.code = cmd.ProcessState.ExitCode()
	r.expect(0, "waiting for job", "another version of value", "value=second")
	l.llmos("logs", "--follow", "first").expect(0, "value=first")
}

func TestUVInstallsALockedProject(t *testing.T) {
	index := startIndex(t, nil)
	tools := installUV(t)
	l := start(t, 1)
	flags := []string{"run", "--follow", l.useIndex(index), "-e", "PATH=" + tools + ":${PATH}"}
	l.write("requirements.txt", "greet\n")
	l.llmos(append(flags, "--", "greet")...).expect(0, "+ uv pip install", "hello from", "!error", "!warning")

	l.write("pyproject.toml", "[project]\nname = \"demo\"\nversion = \"1\"\nrequires-python = \">=3.8\"\ndependencies = [\"greet\"]\n")
	l.run("", filepath.Join(tools, "uv"), "lock", "--no-config", "--no-cache", "--python", "/usr/bin/python3", "--default-index", index.url).expect(0)
	l.llmos(append(flags, "--", "uv", "run", "greet")...).expect(0, "from uv.lock", "+ uv sync", "hello from")
}

func TestPythonFunctionRunsInUploadedCode(t *testing.T) {
	startIndex(t, nil) // skips the test if Python is unusable
	root, err := rig.Root()
	cloudpickle := filepath.Join(os.Getenv("LLMOS_TEST_CLOUDPICKLE"), "cloudpickle")
	if _, statErr := os.Stat(cloudpickle); err != nil || statErr != nil {
		t.Skip("cloudpickle is not installed; make test-all installs it")
	}
	l := start(t, 1)
	// The function's task imports both packages from its working directory.
	l.run("", "cp", "-r", filepath.Join(root, "agent/sdk/python/src/llmos"), cloudpickle, ".").expect(0)
	l.write("answer.txt", "42", "main.py", "import llmos\nprint('the answer is', llmos.submit(lambda: open('answer.txt').read()).result())\n")
	l.run("", "/usr/bin/python3", "main.py").expect(0, "the answer is 42")

	// A dependency outside the directory adds another input.
	l.run("", "sh", "-c", "mkdir app && mv answer.txt main.py llmos cloudpickle app").expect(0)
	l.write("base.txt", "", "app/requirements.txt", "-r ../base.txt")
	l.dir = filepath.Join(l.dir, "app")
	l.run("", "/usr/bin/python3", "main.py").expect(0, "the answer is 42")
}
