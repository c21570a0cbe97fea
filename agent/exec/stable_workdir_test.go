package exec

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/sandbox"
	"llmos/test/harness/rig"
)

// requireStableWorkdir skips the test unless tasks without a container can get StableWorkdir.
func requireStableWorkdir(t *testing.T) {
	t.Helper()
	requireRoot(t)
	if !sandbox.MountNamespacesSupported() {
		t.Skip("the test needs mount namespaces")
	}
	if err := os.MkdirAll(filepath.Dir(StableWorkdir), 0o711); err != nil {
		t.Skip(err)
	}
	if !CanMountStableWorkdir() {
		t.Fatal("CanMountStableWorkdir() = false, want true")
	}
}

func checkFileContent(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); string(got) != want {
		t.Errorf("ReadFile(%s) = %q, %v, want %q", path, got, err, want)
	}
}

// stableProgram writes the task's directory name to a file, and reads the file through the host
// path.
const stableProgram = `import os, signal
task = os.environ["LLMOS_TASK_DIR"]
with open("out/owner", "w") as f: f.write(task)
print(os.getcwd(), os.path.realpath("out"), open(task + "/work/out/owner").read() == task, "ready")
signal.pause()
`

func TestConcurrentTasksHaveOwnStableWorkdirs(t *testing.T) {
	requireStableWorkdir(t)
	for _, c := range []struct {
		name, user       string
		peers, noSandbox bool
		tag              cgroup.QueueTag
	}{
		{name: "root"},
		{name: "root ranks", peers: true},
		{name: "user", user: "nobody"},
		{name: "user ranks", user: "nobody", peers: true},
		{name: "user without sandbox", user: "nobody", noSandbox: true},
		{name: "isolated queue", user: "nobody", peers: true, tag: 1 << 61},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newSandboxHost(t)
			var dirs []string
			for _, rank := range []string{"r0", "r1"} {
				var dir string
				var spec Spec
				if c.tag != 0 {
					dir, spec = h.isolatedSpec("job", rank, c.tag, stableProgram)
				} else {
					dir, spec = h.pythonTaskSpec("job", rank, c.peers, stableProgram)
				}
				spec.HasStableWorkdir, spec.CheckpointDir, spec.User = true, "out", c.user
				if c.noSandbox {
					spec.HiddenDir = ""
				}
				if got, want := h.startTask(dir, spec), StableWorkdir+" "+StableWorkdir+"/out True "; got != want {
					t.Errorf("the output of %s is %q, want %q", rank, got, want)
				}
				dirs = append(dirs, dir)
			}
			for _, dir := range dirs {
				checkFileContent(t, filepath.Join(HomeDir(dir), "out/owner"), dir)
				h.execInTask(dir, "sh", "-c", `cp /bin/cat copy && ln -s "$PWD/copy" link`)
				if got := h.execInTask(dir, "./link", StableWorkdir+"/out/owner", "out/owner"); got != dir+dir {
					t.Errorf("exec of a link to the stable path printed %q, want %q", got, dir+dir)
				}
			}
			if entries, err := os.ReadDir(StableTaskDir); err != nil || len(entries) > 0 {
				t.Errorf("ReadDir(%s) on the host = %v, %v, want an empty directory", StableTaskDir, entries, err)
			}
			got := h.execInTask(dirs[0], "sh", "-c", "test -e "+dirs[1]+" && echo visible")
			if sandboxed := c.user != "" && !c.noSandbox; (got == "") != sandboxed {
				t.Errorf("the check for the other task's directory printed %q, want hidden = %v", got, sandboxed)
			}
		})
	}
}

// TestScriptInStableWorkdirGetsStableName uses a working directory that exists before the task
// starts, as with uploaded code.
func TestScriptInStableWorkdirGetsStableName(t *testing.T) {
	requireStableWorkdir(t)
	d := newTestDriver(t)
	for _, command := range []string{"./train", StableWorkdir + "/train", "train"} {
		dir := newTaskDir(t, d)
		if err := errors.Join(os.Mkdir(HomeDir(dir), 0o700), os.WriteFile(HomeDir(dir)+"/train", []byte("#!/bin/sh\necho $0\n"), 0o755)); err != nil {
			t.Fatal(err)
		}
		spec := shellSpec(dir, "")
		spec.HasStableWorkdir, spec.Command, spec.Env[0] = true, []string{command}, "PATH="+StableWorkdir+":/bin"
		waitForTaskExit(t, mustStartTask(t, d, dir, spec))
		if got, want := readTaskLog(t, dir), StableWorkdir+"/train\n"; got != want {
			t.Errorf("command %s printed %q, want %q", command, got, want)
		}
	}
}

func TestReusedShimDoesNotKeepStableWorkdir(t *testing.T) {
	requireStableWorkdir(t)
	d := newTestDriver(t)
	shim := newShimHarness(t, d)
	for _, stable := range []bool{true, false, true} {
		dir := newTaskDir(t, d)
		spec := shellSpec(dir, "pwd -P; test $(pwd -P) = "+StableWorkdir+" || ls "+StableTaskDir+"; touch file")
		spec.HasStableWorkdir = stable
		shim.runTask(dir, spec)
		shim.waitUntilIdle()
		if got, want := readTaskLog(t, dir), spec.defaultWorkdir(dir)+"\n"; got != want {
			t.Errorf("the task with HasStableWorkdir = %v printed %q, want %q", stable, got, want)
		}
	}
}

func TestApptainerTaskHasStableWorkdir(t *testing.T) {
	for _, user := range []string{"", "nobody"} {
		d := newTestDriver(t)
		dir := taskDirOutsideTmp(t, d)
		spec := apptainerSpec(t, dir, "pwd -P; echo saved > out/file; cat "+HomeDir(dir)+"/out/file")
		spec.HasStableWorkdir, spec.CheckpointDir, spec.User, spec.Env = true, "out", user, append(spec.Env, "HOME="+StableWorkdir)
		waitForTaskExit(t, mustStartTask(t, d, dir, spec))
		if got, want := readTaskLog(t, dir), StableWorkdir+"\nsaved\n"; got != want {
			t.Errorf("the task of user %q printed %q, want %q", user, got, want)
		}
		checkFileContent(t, HomeDir(dir)+"/out/file", "saved\n")
	}
}

func TestContainerHasStableWorkdir(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		d := newContainerDriver(t, e)
		dir := newTaskDir(t, d)
		h := startContainerTask(t, d, e, dir, "pwd -P; echo saved > out/file; cat "+HomeDir(dir)+"/out/file; echo ready; exec tail -f /dev/null", func(s *Spec) {
			s.HasStableWorkdir, s.CheckpointDir = true, "out"
		})
		waitForTaskStart(t, h)
		if got, want := waitForLog(t, dir, "ready\n"), StableWorkdir+"\nsaved\nready\n"; got != want {
			t.Errorf("the task printed %q, want %q", got, want)
		}
		env, err := io.ReadAll(startExec(t, dir, ExecRequest{Command: []string{"env"}}).Stdout)
		if want := "PWD=" + StableWorkdir + "\n"; !strings.Contains(string(env), want) {
			t.Errorf("exec env = %q, %v, want the line %q", env, err, want)
		}
		h.Kill()
		waitForTaskExit(t, h)
		checkFileContent(t, HomeDir(dir)+"/out/file", "saved\n")
	})
}

func TestContainerWithStableWorkdirKeepsImageDefaults(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		d := newContainerDriver(t, e)
		dir := newTaskDir(t, d)
		waitForTaskExit(t, startContainerTask(t, d, e, dir, "pwd -P; echo $HOME; echo saved > out/file; cat "+StableWorkdir+"/out/file", func(s *Spec) {
			s.Image, s.HasStableWorkdir, s.CheckpointDir, s.Env[1] = rig.EngineCustomImage, true, "out", "HOME="+StableWorkdir
		}))
		if got, want := readTaskLog(t, dir), "/workspace\n/home/app\nsaved\n"; got != want {
			t.Errorf("the task printed %q, want %q", got, want)
		}
	})
}

func TestContainerHasReadOnlyStableInputs(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		d := newContainerDriver(t, e)
		dir := newTaskDir(t, d)
		inputs := filepath.Join(dir, "inputs")
		root := t.TempDir()
		err := errors.Join(os.MkdirAll(inputs+"/a/b", 0o755), os.MkdirAll(root+"/a/b", 0o755))
		for _, name := range []string{inputs + "/file", root + "/a/b/file"} {
			err = errors.Join(err, os.WriteFile(name, []byte("stored\n"), 0o644))
		}
		if err != nil {
			t.Fatal(err)
		}
		const script = "cd " + StableInputsDir +
			"; for f in file a/b/file /inputs/a/b/file; do (echo changed >$f) 2>/dev/null; cat $f; done"
		waitForTaskExit(t, startContainerTask(t, d, e, dir, script, func(s *Spec) {
			s.InputsDir = inputs
			s.HasStableInputs = true
			s.Inputs.Copies = map[string]string{"a/b": root}
		}))
		if got, want := readTaskLog(t, dir), "stored\nstored\nstored\n"; got != want {
			t.Errorf("the task printed %q, want %q", got, want)
		}
	})
}
