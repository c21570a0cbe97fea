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

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// agentCount returns the size of the cluster that shares one build. `make e2e-laptop` uses 16
// agents.
func agentCount() int {
	n, _ := strconv.Atoi(os.Getenv("LLMOS_TEST_AGENTS"))
	return cmp.Or(n, 3)
}

func TestEnvironmentIsBuiltOnceForAllNodes(t *testing.T) {
	index := startPackageIndex(t, nil)
	agents := agentCount()
	l := startLaptop(t, agents)
	l.writeProjectFiles("requirements.txt", "-r base.txt\n", "base.txt", "greet\n", "venv/pyvenv.cfg", "",
		"job.yaml", "command: greet && tool\nworkdir: .\nsecrets: {PIP_INDEX_URL: {secret: index, env: true}}\nspread: node\ncount: "+strconv.Itoa(agents)+`
setup: |
  printf '#!/bin/sh\necho tool in %s\n' "$LLMOS_ENV" > "$LLMOS_ENV/bin/tool"
  chmod +x "$LLMOS_ENV/bin/tool"
`)
	l.storeIndexSecret(index)
	l.env = append(l.env, "VIRTUAL_ENV="+l.dir+"/venv", "PATH="+l.dir+"/venv/bin:"+os.Getenv("PATH"))
	l.runCLI("plan", "job.yaml").checkOutput(0, "would install the dependencies from requirements.txt", "!your active")
	l.runCLI("run", "--name", "early", "job.yaml").checkOutput(0, "installing the dependencies")
	out := l.runCLI("run", "--follow", "job.yaml").checkOutput(0, "Successfully installed greet", "!"+indexPassword).stdout
	for _, text := range []string{"hello from /", "tool in /"} {
		if n := strings.Count(out, text); n != agents {
			t.Errorf("%d tasks printed %q, want %d:\n%s", n, text, agents, out)
		}
	}
	l.runCLI("wait", "early").checkOutput(0)
	l.writeProjectFiles("train.py", "print('an edit needs no build')")
	l.runCLI("run", "--follow", "job.yaml").checkOutput(0, "hello from", "!installing")
	if n := index.downloads.Load(); n != 1 {
		t.Errorf("the wheel was downloaded %d times, want 1", n)
	}

	l.writeProjectFiles("base.txt", "no-such-package\n")
	l.runCLI("run", "--follow", "--name", "broken", "--retries", "3", "job.yaml").checkOutput(1, "No matching distribution found for no-such-package", "!attempt 2")
	l.runCLI("logs", "broken").checkOutput(0, "cannot install the dependencies from requirements.txt")
}

func TestBuildMovesToAnotherNodeIfItsNodeFails(t *testing.T) {
	started := make(chan struct{}, 1)
	index := startPackageIndex(t, func(n int32, r *http.Request) {
		if n == 1 {
			started <- struct{}{}
			<-r.Context().Done()
		}
	})
	l := startLaptop(t, 2)
	l.writeProjectFiles("requirements.txt", "greet\n", "job.yaml", "command: greet\nworkdir: .\nlost_after: 1s\nsecrets: {PIP_INDEX_URL: {secret: index, env: true}}\n")
	l.storeIndexSecret(index)
	notices := l.runCLI("run", "job.yaml").checkOutput(0).stderr
	_, build, _ := strings.Cut(notices, " in job ")
	build = strings.Fields(build)[0]
	wait.Receive(t, "the build to start its download", started, nil)
	l.runCLI("ps").checkOutput(0, "building the environment in job "+build)
	for _, agent := range l.Agents {
		if agent.HasTask(build + ".e1.r0") {
			agent.KillHost()
		}
	}
	l.runCLI("logs", "--follow", "job").checkOutput(0, "hello from")
}

func TestSubmissionWaitsForABuildOfOtherFiles(t *testing.T) {
	proceed := make(chan struct{})
	index := startPackageIndex(t, func(_ int32, r *http.Request) {
		select {
		case <-proceed:
		case <-r.Context().Done():
		}
	})
	l := startLaptop(t, 1)
	flags := []string{"run", l.storeIndexSecret(index), "-e", "PATH=" + installUV(t) + ":${PATH}", "--setup", "sh install.sh"}
	l.writeProjectFiles("requirements.txt", "greet\n", "install.sh", `cp value "$LLMOS_ENV"`, "value", "first")
	command := []string{"--", "sh", "-c", `echo "value=$(cat "$LLMOS_ENV/value")"`}
	l.runCLI(slices.Concat(flags, []string{"--name", "first"}, command)...).checkOutput(0, "installing")
	l.runCLI(slices.Concat(flags, []string{"-e", "SEED=2"}, command)...).checkOutput(0, "installing", "!waiting")

	l.writeProjectFiles("value", "second")
	cmd := l.Command(l.Ctx, slices.Concat(flags, []string{"--follow"}, command)...)
	cmd.Dir, cmd.Env = l.dir, append(cmd.Env, l.env...)
	out, err := cmd.StdoutPipe()
	cmd.Stderr = cmd.Stdout
	if err = errors.Join(err, cmd.Start()); err != nil {
		t.Fatalf("cannot start llmos run: %v", err)
	}
	r := commandResult{t: t, command: "llmos run"}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if r.stdout += lines.Text() + "\n"; strings.HasPrefix(lines.Text(), "waiting for job") {
			close(proceed)
		}
	}
	_ = cmd.Wait()
	r.code = cmd.ProcessState.ExitCode()
	r.checkOutput(0, "waiting for job", "another version of value", "value=second")
	l.runCLI("logs", "--follow", "first").checkOutput(0, "value=first")
}

func TestUVInstallsALockedProject(t *testing.T) {
	index := startPackageIndex(t, nil)
	tools := installUV(t)
	l := startLaptop(t, 1)
	flags := []string{"run", "--follow", l.storeIndexSecret(index), "-e", "PATH=" + tools + ":${PATH}"}
	l.writeProjectFiles("requirements.txt", "greet\n")
	l.runCLI(append(flags, "--", "greet")...).checkOutput(0, "+ uv pip install", "hello from", "!error", "!warning")

	l.writeProjectFiles("pyproject.toml", "[project]\nname = \"demo\"\nversion = \"1\"\nrequires-python = \">=3.8\"\ndependencies = [\"greet\"]\n")
	l.runProgram("", filepath.Join(tools, "uv"), "lock", "--no-config", "--no-cache", "--python", "/usr/bin/python3", "--default-index", index.url).checkOutput(0)
	l.runCLI(append(flags, "--", "uv", "run", "greet")...).checkOutput(0, "from uv.lock", "+ uv sync", "hello from")
}

func TestPythonFunctionRunsInUploadedCode(t *testing.T) {
	startPackageIndex(t, nil) // skips the test if Python is unusable
	root, err := rig.Root()
	cloudpickle := filepath.Join(os.Getenv("LLMOS_TEST_CLOUDPICKLE"), "cloudpickle")
	if _, statErr := os.Stat(cloudpickle); err != nil || statErr != nil {
		t.Skip("cloudpickle is not installed; make test-all installs it")
	}
	l := startLaptop(t, 1)
	// The function's task imports both packages from its working directory.
	l.runProgram("", "cp", "-r", filepath.Join(root, "agent/sdk/python/src/llmos"), cloudpickle, ".").checkOutput(0)
	l.writeProjectFiles("answer.txt", "42", "main.py", "import llmos\nprint('the answer is', llmos.submit(lambda: open('answer.txt').read()).result())\n")
	l.runProgram("", "/usr/bin/python3", "main.py").checkOutput(0, "the answer is 42")

	// A dependency outside the directory adds another input.
	l.runProgram("", "sh", "-c", "mkdir app && mv answer.txt main.py llmos cloudpickle app").checkOutput(0)
	l.writeProjectFiles("base.txt", "", "app/requirements.txt", "-r ../base.txt")
	l.dir = filepath.Join(l.dir, "app")
	l.runProgram("", "/usr/bin/python3", "main.py").checkOutput(0, "the answer is 42")
}
