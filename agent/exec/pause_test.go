package exec

import (
	"context"
	"encoding/json"
	"os"
	osexec "os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/stop"
	"llmos/test/harness/wait"
)

// startCountingTask starts a task whose processes keep appending to the returned file of its volume.
func startCountingTask(t *testing.T) (dir string, h *Handle, volume Volume, file string) {
	t.Helper()
	d := newTestDriver(t)
	dir = newTaskDir(t, d)
	volume = Volume{Name: "db", Root: filepath.Join(t.TempDir(), "files"), LimitBytes: 1 << 30}
	if err := os.MkdirAll(volume.Dir(), 0o777); err != nil {
		t.Fatal(err)
	}
	file = filepath.Join(volume.Dir(), "count")
	spec := shellSpec(dir, "count() { while :; do /bin/echo x >>"+file+"; done; }; count & count")
	spec.Volumes = []Volume{volume}
	h = mustStartTask(t, d, dir, spec)
	waitForTaskStart(t, h)
	waitForGrowth(t, file)
	return dir, h, volume, file
}

func fileSize(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

func waitForGrowth(t *testing.T, file string) {
	t.Helper()
	before := fileSize(file)
	wait.For(t, "the task to write", func() bool { return fileSize(file) > before })
}

// checkFileStaysTheSame fails if a file grows while the test starts a few processes of its own.
func checkFileStaysTheSame(t *testing.T, file string) {
	t.Helper()
	before := fileSize(file)
	if err := osexec.Command("sh", "-c", "for i in 1 2 3 4 5; do /bin/true; done").Run(); err != nil {
		t.Fatal(err)
	}
	if after := fileSize(file); after != before {
		t.Errorf("the file grew from %d to %d bytes during a pause", before, after)
	}
}

func TestPauseStopsAllWritesUntilItEnds(t *testing.T) {
	dir, h, volume, file := startCountingTask(t)
	for range 5 {
		wait.NoError(t, func() error {
			return WhilePaused(t.Context(), dir, func(context.Context) error {
				checkFileStaysTheSame(t, file)
				return nil
			})
		})
		waitForGrowth(t, file)
	}
	h.Kill()
	if exit := waitForTaskExit(t, h); !IsVolumeSynced(volume.Root, exit.TaskID) {
		t.Errorf("IsVolumeSynced() = false after the exit %+v, want true", exit)
	}
}

func TestPauseEndsWhenAgentDisappears(t *testing.T) {
	dir, h, volume, file := startCountingTask(t)
	defer h.Kill()
	wait.NoError(t, func() error {
		conn, err := dialUnixInDir(dir, "unix", pauseSocketFile)
		if err != nil {
			return err
		}
		defer conn.Close()
		return readPauseResponse(json.NewDecoder(conn))
	})
	waitForGrowth(t, file)
	if IsVolumeSynced(volume.Root, "") {
		t.Error("IsVolumeSynced() = true for a running task, want false")
	}
}

func TestSignalsPauseTaskWithoutCgroup(t *testing.T) {
	const count = `sh -c 'while :; do /bin/echo x >>$FILE; done'`
	for program, script := range map[string]string{
		"bash":   "set -m; " + count, // a shell with job control would continue after a child that it sees stopped
		"script": "set -m; script -qc \"" + count + "\" /dev/null",
	} {
		t.Run(program, func(t *testing.T) {
			if _, err := osexec.LookPath(program); err != nil {
				t.Skip(err)
			}
			checkSignalsPause(t, script)
		})
	}
}

func checkSignalsPause(t *testing.T, script string) {
	file := filepath.Join(t.TempDir(), "count")
	shell := osexec.Command("bash", "-c", script+"; echo $? >$FILE.status")
	shell.Env = append(os.Environ(), "FILE="+file)
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	list := func() []*stop.Process { return stop.ListProcessTrees(shell.Process.Pid, true, nil, unix.SIGSTOP) }
	t.Cleanup(func() {
		_, _ = stop.Suspend(context.Background(), list, signalProcess)
		for _, p := range stop.Flatten(list()) {
			signalProcess(p, unix.SIGKILL)
		}
		_ = shell.Wait()
	})
	for range 10 {
		waitForGrowth(t, file)
		resume, err := stop.Suspend(t.Context(), list, signalProcess)
		if err != nil {
			t.Fatal(err)
		}
		checkFileStaysTheSame(t, file)
		if err := resume(); err != nil {
			t.Fatal(err)
		}
	}
	if status, err := os.ReadFile(file + ".status"); err == nil {
		t.Errorf("the shell saw its job end with the status %s", status)
	}
}
