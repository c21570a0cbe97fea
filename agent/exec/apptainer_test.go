package exec

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/exec/procfs"
	"llmos/test/harness/rig/apptainer"
)

// apptainerBinaryAndImage returns an Apptainer binary and an image file. By default both are fakes.
// To test a real Apptainer, set LLMOS_TEST_APPTAINER to its binary and LLMOS_TEST_SIF to an image
// that contains the files of apptainer.Image.
func apptainerBinaryAndImage(t *testing.T) (runner, image string) {
	t.Helper()
	if runner, image = os.Getenv("LLMOS_TEST_APPTAINER"), os.Getenv("LLMOS_TEST_SIF"); runner != "" {
		return runner, image
	}
	dir := worldReadableTempDir(t)
	image = filepath.Join(dir, "train.sif")
	if err := apptainer.WriteImage(image); err != nil {
		t.Skip(err)
	}
	runner, err := apptainer.Install(dir)
	if err != nil {
		t.Fatal(err)
	}
	return runner, image
}

// worldReadableTempDir returns a temporary directory that every user can read.
func worldReadableTempDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for _, d := range []string{dir, filepath.Dir(dir)} {
		if err := os.Chmod(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func apptainerSpec(t *testing.T, dir, script string) Spec {
	t.Helper()
	spec := shellSpec(dir, script)
	spec.ApptainerPath, spec.Image = apptainerBinaryAndImage(t)
	spec.Env = append(spec.Env, "HOME="+HomeDir(dir), "TMPDIR=/tmp")
	return spec
}

// taskDirOutsideTmp returns a task directory outside /tmp, as on a real node. A program in an image
// has a private /tmp, which would hide the directory.
func taskDirOutsideTmp(t *testing.T, d *Driver) string {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("root alone may write in /run")
	}
	dir, err := os.MkdirTemp("/run", "llmos-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(d.cleanUpDeadShim(dir, 0), os.RemoveAll(dir)); err != nil {
			t.Error(err)
		}
	})
	if err := os.Chmod(dir, 0o711); err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestApptainerTaskSeesMountsAndEnv checks that a program in an image sees the image's files, the
// task's directories and the mounts. The job's environment variables must override the image's.
func TestApptainerTaskSeesMountsAndEnv(t *testing.T) {
	for _, user := range []string{"", "nobody"} {
		t.Run("user "+user, func(t *testing.T) {
			d := newTestDriver(t)
			dir := taskDirOutsideTmp(t, d)
			data := worldReadableTempDir(t)
			if err := os.WriteFile(filepath.Join(data, "a, b"), []byte("read me\n"), 0o644); err != nil {
				t.Fatal(err)
			}
			spec := apptainerSpec(t, dir, `cat "/data/a, b"; touch /data/x /x 2>/dev/null || echo read-only; pwd; echo $HOME; echo $FROM $BOTH "$TEXT"; echo ${PATH%%:*}
				touch "$HOME/kept" /tmp/temporary && ls /bin/busybox; test -e `+data+` || echo hidden; exit 3`)
			spec.User, spec.Mounts = user, []Mount{{Source: data, Target: "/data", ReadOnly: true}}
			spec.Env = append(spec.Env[1:], "BOTH=job", `TEXT=$(id) "${HOME}" 'a' \ `, "PATH=/opt/bin:${PATH}")
			e := waitForTaskExit(t, mustStartTask(t, d, dir, spec))
			want := strings.Join([]string{"read me", "read-only", HomeDir(dir), HomeDir(dir), `image job $(id) "${HOME}" 'a' \ `, "/opt/bin", "/bin/busybox", "hidden", ""}, "\n")
			if got := readTaskLog(t, dir); got != want || e.Code != 3 {
				t.Errorf("the Apptainer task exited with code %d (%s) and printed\n%s\nwant code 3 and\n%s", e.Code, e.Reason, got, want)
			}
			for _, path := range []string{filepath.Join(HomeDir(dir), "kept"), filepath.Join(TempDir(dir), "temporary")} {
				if _, err := os.Stat(path); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// TestApptainerRunsImageEntrypoint checks that the image's entrypoint runs if the task has no
// command or only arguments.
func TestApptainerRunsImageEntrypoint(t *testing.T) {
	for arguments, want := range map[string]string{"": "entry point:\n", "--model '$x'": "entry point: --model '$x'\n"} {
		d := newTestDriver(t)
		dir := newTaskDir(t, d)
		spec := apptainerSpec(t, dir, "")
		spec.Command, spec.UseEntrypoint = strings.Fields(arguments), arguments != ""
		if e := waitForTaskExit(t, mustStartTask(t, d, dir, spec)); e.Code != 0 || readTaskLog(t, dir) != want {
			t.Errorf("the entrypoint with the arguments %q ended with %+v and printed %q, want code 0 and %q",
				arguments, e, readTaskLog(t, dir), want)
		}
	}
}

// TestApptainerSupportsExecAndGracefulStop checks that an exec command sees the task's environment
// and files, and that a child process in the image gets time to save its state when the task is
// stopped.
func TestApptainerSupportsExecAndGracefulStop(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := apptainerSpec(t, dir, `sh -c 'trap "sleep 0.3; echo saved; exit 0" TERM; echo up; while :; do sleep 0.05; done'; echo not reached`)
	spec.GraceMS = 60_000
	h := mustStartTask(t, d, dir, spec)
	waitForLog(t, dir, "up")
	s := startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", "echo $FROM; pwd"}})
	if out, err := io.ReadAll(s.Stdout); err != nil || string(out) != "image\n"+HomeDir(dir)+"\n" {
		t.Errorf("exec in the Apptainer task printed %q, %v; want \"image\" and the task's home directory", out, err)
	}
	h.Stop()
	if e := waitForTaskExit(t, h); e.State != Stopped || !strings.HasPrefix(readTaskLog(t, dir), "up\nsaved\n") || strings.Contains(readTaskLog(t, dir), "not reached") {
		t.Errorf("the stopped Apptainer task ended with %+v and printed %q, want state Stopped right after \"saved\"", e, readTaskLog(t, dir))
	}
}

// TestApptainerTaskDiesWithShim checks that killing the shim leaves none of the task's processes
// running.
func TestApptainerTaskDiesWithShim(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	h := mustStartTask(t, d, dir, apptainerSpec(t, dir, "echo up; sleep 600"))
	id := waitForTaskStart(t, h)
	waitForLog(t, dir, "up")
	var c shimClaim
	if _, err := readJSON(dir, claimFile, &c); err != nil {
		t.Fatal(err)
	}
	procfs.KillIf(c.PID, func() bool { return true })
	procfs.WaitForExit(id.PID) // The kernel kills the task when the thread that forked it exits.
	procfs.WaitForExit(c.PID)  // The shim keeps the task's claim file locked until its last thread exits.
	if _, err := d.AdoptTask(t.Context(), dir); !errors.Is(err, ErrShimDied) {
		t.Errorf("AdoptTask() returned %v, want ErrShimDied", err)
	}
	for _, pid := range procfs.ListPIDs() {
		if hasTaskDirEnv(pid, dir) {
			t.Errorf("task process %d still runs after its shim died, want it killed", pid)
		}
	}
}

// TestApptainerReportsUnusableImageFile checks that the exit reason names the image file and its
// problem.
func TestApptainerReportsUnusableImageFile(t *testing.T) {
	dir := worldReadableTempDir(t)
	text, secret := filepath.Join(dir, "notes.sif"), filepath.Join(dir, "secret.sif")
	for path, mode := range map[string]os.FileMode{text: 0o644, secret: 0o600} {
		if err := os.WriteFile(path, []byte("notes"), mode); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct{ image, user, want string }{
		{"/no/such.sif", "", "image /no/such.sif does not exist on node n1"},
		{dir, "", "image " + dir + " is a directory on node n1"},
		{text, "", "image " + text + " is not a SIF or SquashFS file on node n1 (create an image file with apptainer build)"},
		{secret, "nobody", "image " + secret + " is not readable by user nobody on node n1"},
	} {
		if c.user != "" && os.Geteuid() != 0 {
			continue
		}
		d := newTestDriver(t)
		task := newTaskDir(t, d)
		spec := apptainerSpec(t, task, "true")
		spec.Image, spec.User = c.image, c.user
		if e := waitForTaskExit(t, mustStartTask(t, d, task, spec)); e.Reason != c.want || e.Code != ExitCannotStart {
			t.Errorf("the task exited with code %d and the reason %q, want ExitCannotStart and %q", e.Code, e.Reason, c.want)
		}
	}
}

// TestApptainerPullsRegistryImageOnce checks that a registry image is converted to a file before
// the task waits at the gang's start barrier, and that the same user's other tasks reuse the file.
// A missing image is the job's fault.
func TestApptainerPullsRegistryImageOnce(t *testing.T) {
	if os.Getenv("LLMOS_TEST_APPTAINER") != "" {
		t.Skip("there is no registry for a real one")
	}
	d, cache := newTestDriver(t), worldReadableTempDir(t)
	if err := os.Chmod(cache, 0o777); err != nil {
		t.Fatal(err)
	}
	run := func(image string, held func()) (Exit, string) {
		dir := newTaskDir(t, d)
		spec := apptainerSpec(t, dir, "echo $FROM")
		if err := os.Rename(spec.Image, apptainer.RegistryPath(filepath.Dir(spec.Image), "team/train:1.2")); err != nil {
			t.Fatal(err)
		}
		spec.Image, spec.CacheDir, spec.WaitForRelease = image, cache, true
		if os.Geteuid() == 0 {
			spec.User = "nobody"
		}
		h := mustStartTask(t, d, dir, spec)
		if s := waitForStatus(t, h, "Ready set or an exit", func(s Status) bool { return s.Ready || s.Exit != nil }); s.Exit != nil {
			return *s.Exit, readTaskLog(t, dir)
		}
		held()
		h.Release()
		return waitForTaskExit(t, h), readTaskLog(t, dir)
	}
	for _, want := range []string{"image\nllmos: pulling image team/train:1.2\n", "image\n"} {
		e, out := run("team/train:1.2", func() {
			if files, err := filepath.Glob(cache + "/images/*.sif"); len(files) != 1 {
				t.Errorf("the image cache has the files %v (error %v) while the task waits to start, want 1 image", files, err)
			}
		})
		if e.Code != 0 || out != want {
			t.Errorf("the task from a pulled image ended with %+v and printed %q, want code 0 and %q", e, out, want)
		}
	}
	const want = "image team/other:1 is not on node n1 and could not be pulled: while making image from oci registry: reading manifest team/other:1: manifest unknown"
	if e, _ := run("team/other:1", func() {}); e.Reason != want || e.Blameless {
		t.Errorf("the task with a missing image ended with %+v, want a job failure with the reason %q", e, want)
	}
}

// TestApptainerReportsMissingCommand checks that Apptainer's error message becomes the exit reason
// if the image lacks the task's command.
func TestApptainerReportsMissingCommand(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := apptainerSpec(t, dir, "")
	spec.Command = []string{"no-such-program"}
	if e := waitForTaskExit(t, mustStartTask(t, d, dir, spec)); e.Reason != `exit 255: "no-such-program": executable file not found in $PATH` {
		t.Errorf("the task with a missing command ended with %+v, want the reason \"executable file not found in $PATH\"", e)
	}
}
