package exec

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/test/harness/rig"
)

func TestContainerDefaultsToImageUserAndWorkdir(t *testing.T) {
	forEachRuntime(t, checkContainerUsesImageDefaults)
}

// checkContainerUsesImageDefaults checks that a task uses the image's user, working directory and
// home directory unless the job overrides them.
func checkContainerUsesImageDefaults(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	for _, c := range []struct {
		name, script, want string
		change             func(*Spec)
	}{
		{"as it is", `id -u; pwd; echo "$HOME"; touch "$HOME/x" && ls -ld /tmp | cut -c 1-10`, "54321\n/workspace\n/home/app\ndrwxrwxrwt", nil},
		{"the job's user", `id -u; pwd; echo "$HOME"`, "65534\n/workspace\nHOME", func(s *Spec) { s.User = "nobody" }},
		{"a number that only the job knows", `id -u; touch "$HOME/x" && echo "$HOME"`, "4711\nHOME", func(s *Spec) { s.User = "4711" }},
		{"the image's user by name", `id -u; touch "$HOME/x" && echo "$HOME"`, "54321\nHOME", func(s *Spec) { s.User = "app" }},
		{"command in the default PATH", "", "found\n", func(s *Spec) { s.Command = []string{"echo", "found"} }},
		{"arguments", "", "serving --model tiny", func(s *Spec) { s.Command, s.UseEntrypoint = []string{"--model", "tiny"}, true }},
		{"nothing", "", "serving\n", func(s *Spec) { s.Command = nil }},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			end := waitForTaskExit(t, startContainerTask(t, d, e, dir, c.script, func(s *Spec) {
				s.Image = rig.EngineCustomImage
				if c.change != nil {
					c.change(s)
				}
			}))
			if out := readTaskLog(t, dir); end.State != Succeeded || !strings.Contains(out, strings.ReplaceAll(c.want, "HOME", HomeDir(dir))) {
				t.Errorf("the container task ended with %+v and printed %q, want success and %q", end, out, c.want)
			}
		})
	}
}

func TestContainerResultsAndCheckpointsReachTaskDir(t *testing.T) {
	forEachRuntime(t, checkContainerResultsAreCopiedOut)
}

// checkContainerResultsAreCopiedOut checks that files written to the image's working directory
// appear in the task's directory: checkpoints immediately, and results when the task exits. It also
// checks that the task can read the job's mounts.
func checkContainerResultsAreCopiedOut(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	dir, data := newTaskDir(t, d), t.TempDir()
	if err := os.Chmod(data, 0o777); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(data, "1.txt"), []byte("cat\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	h := startContainerTask(t, d, e, dir, `cat /data/1.txt > one.txt; touch /data/2.txt; touch /scratch/3.txt; mkdir out && echo weights > out/model; echo step > ckpt/step-1; true`, func(s *Spec) {
		s.Image, s.CheckpointDir, s.Results = rig.EngineCustomImage, "ckpt", []string{"out", "one.txt", "ckpt/step-1", "absent"}
		s.Mounts = []Mount{{Source: data, Target: "/data", ReadOnly: true}, {Source: data, Target: "/scratch"}}
	})
	if end := waitForTaskExit(t, h); end.State != Succeeded {
		t.Errorf("the container task ended with %+v, want success; output: %s", end, readTaskLog(t, dir))
	}
	for name, want := range map[string]string{"out/model": "weights\n", "one.txt": "cat\n", "ckpt/step-1": "step\n"} {
		path := filepath.Join(HomeDir(dir), name)
		got, err := os.ReadFile(path)
		var st unix.Stat_t
		if serr := unix.Stat(path, &st); string(got) != want || err != nil || serr != nil || st.Uid != 54321 {
			t.Errorf("result file %s has UID %d and the content %q (error %v), want UID 54321 and %q", name, st.Uid, got, err, want)
		}
	}
	if left, _ := filepath.Glob(filepath.Join(data, "*")); len(left) != 2 || filepath.Base(left[1]) != "3.txt" {
		t.Errorf("the mounted directory contains %v, want 2 files, the last one 3.txt", left)
	}
}

// TestHostDirMountedAtTmpKeepsPermissions checks that mounting a host directory at /tmp does not
// make that directory world-writable.
func TestHostDirMountedAtTmpKeepsPermissions(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		d := newContainerDriver(t, e)
		data := t.TempDir()
		if err := os.Chmod(data, 0o700); err != nil {
			t.Fatal(err)
		}
		dir := newTaskDir(t, d)
		end := waitForTaskExit(t, startContainerTask(t, d, e, dir, "touch /tmp/x", func(s *Spec) { s.Mounts = []Mount{{Source: data, Target: "/tmp"}} }))
		if info, err := os.Stat(data); end.State != Succeeded || err != nil || info.Mode().Perm() != 0o700 {
			t.Errorf("the host directory has mode %v (error %v) and the task ended with %+v, want mode 0700 and success; output: %s",
				info.Mode(), err, end, readTaskLog(t, dir))
		}
	})
}
