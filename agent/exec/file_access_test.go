package exec

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestStartDoesNotRevealPrivateNames compares the results for an existing and a missing name, in
// directories that the task cannot enter or cannot see.
func TestStartDoesNotRevealPrivateNames(t *testing.T) {
	h := newSandboxHost(t)
	private := filepath.Join(filepath.Dir(h.data), "private")
	if err := os.Mkdir(private, 0o700); err != nil {
		t.Fatal(err)
	}
	uses := map[string]func(spec *Spec, path string){
		"PATH": func(spec *Spec, path string) { spec.Env = append(spec.Env, "PATH="+path+":/usr/bin:/bin") },
		"program": func(spec *Spec, path string) {
			spec.Env, spec.Command = append(spec.Env, "PATH="+path), []string{"tool"}
		},
		"command":        func(spec *Spec, path string) { spec.Command = []string{path + "/tool"} },
		"workdir":        func(spec *Spec, path string) { spec.Workdir = path },
		"workdir via ..": func(spec *Spec, path string) { spec.Workdir = path + strings.Repeat("/..", 10) },
		"image file":     func(spec *Spec, path string) { spec.ApptainerPath, spec.Image = "/bin/true", path+"/image.sif" },
	}
	tasks := 0
	for _, parent := range []string{private, h.data + "/tasks", h.shared} {
		existing := h.mkdir(parent, "name-1")
		if err := errors.Join(os.WriteFile(existing+"/tool", []byte("#!/bin/sh\n"), 0o755), os.WriteFile(existing+"/image.sif", nil, 0o644)); err != nil {
			t.Fatal(err)
		}
		for name, use := range uses {
			result := func(entry string) string {
				tasks++
				dir, spec := h.pythonTaskSpec(fmt.Sprint("job-", tasks), "r0", false, "")
				spec.Command = []string{"true"}
				use(&spec, parent+"/"+entry)
				exit := waitForTaskExit(t, mustStartTask(t, h.driver, dir, spec))
				return strings.ReplaceAll(fmt.Sprint(exit.Code, " ", exit.Reason, "; log: ", readTaskLog(t, dir)), entry, "NAME")
			}
			if found, missing := result("name-1"), result("name-2"); found != missing {
				t.Errorf("%s in %s: an existing name gives %q and a missing name gives %q, want the same result", name, parent, found, missing)
			}
		}
	}
}

func TestTaskRunsOwnProgramBelowUnsearchableDataDir(t *testing.T) {
	h := newSandboxHost(t)
	dir, spec := h.pythonTaskSpec("job-1", "r0", false, "")
	spec.Command = []string{"./tool"}
	if err := errors.Join(os.WriteFile(h.mkdir(HomeDir(dir))+"/tool", []byte("#!/bin/sh\n"), 0o755), os.Chmod(h.data, 0o700)); err != nil {
		t.Fatal(err)
	}
	if exit := waitForTaskExit(t, mustStartTask(t, h.driver, dir, spec)); exit.State != Succeeded {
		t.Errorf("the task ended with %+v, want success", exit)
	}
}

func TestNamedPipeAsCheckpointDirDoesNotBlockStop(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, `trap "" TERM; mkfifo "$LLMOS_CHECKPOINT_DIR"; echo ready; sleep 600`)
	spec.Env, spec.GraceMS = append(spec.Env, checkpointDirEnvVar+"="+DefaultCheckpointDir(dir)), 100
	task := mustStartTask(t, d, dir, spec)
	waitForTaskStart(t, task)
	waitForLog(t, dir, "ready")
	task.StopAfterPeerFailure()
	if exit := waitForTaskExit(t, task); exit.State != Stopped || exit.Signal != int(unix.SIGKILL) {
		t.Errorf("the task ended with %+v, want a stop by SIGKILL", exit)
	}
}

func TestKillProcessesDoesNotNeedTheShim(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	task := mustStartTask(t, d, dir, shellSpec(dir, "exec sleep 600"))
	waitForTaskStart(t, task)
	d.KillProcesses(dir)
	if exit := waitForTaskExit(t, task); exit.Signal != int(unix.SIGKILL) {
		t.Errorf("after KillProcesses, the task ended with %+v, want SIGKILL", exit)
	}
}

func TestContainerWorkdirInPrivatePartOfMountIsRejected(t *testing.T) {
	allowed := newAllowedDir(t)
	spec := Spec{Confined: true, User: "of-the-image", NodeName: "n1", Mounts: []Mount{{Source: allowed, Target: "/data", AllowedDir: allowed}}}
	for _, workdir := range []string{"/data/private/open", "/data/private/missing"} {
		want := "cannot access working directory " + workdir + " on node n1 as user of-the-image: permission denied"
		if err := checkMountedWorkdir(spec, workdir); err == nil || err.reason != want {
			t.Errorf("checkMountedWorkdir(%s) returned %v, want %q", workdir, err, want)
		}
	}
}
