package taskenv

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	pb "llmos/proto/llmos/v1"
)

func TestLocalRanksShareTempDir(t *testing.T) {
	s := Site{TasksDir: t.TempDir(), Attempts: &AttemptDirs{Dir: t.TempDir()}, ShortLinkDir: t.TempDir()}
	prepare := func(id string, localWorld int) string {
		spec, err := s.Prepare(shellTask(t, id, "true"), localWorld)
		if err != nil {
			t.Fatal(err)
		}
		if link, _ := os.Readlink(exec.TempDir(s.TaskDir(id))); link != spec.AttemptTempDir {
			t.Errorf("TMPDIR of %s links to %q, want %q", id, link, spec.AttemptTempDir)
		}
		if spec.AttemptTempDir == "" {
			return ""
		}
		temp := processsetup.Getenv(spec.Env, "TMPDIR")
		if link, _ := os.Readlink(temp); link != spec.AttemptTempDir {
			t.Errorf("the short path of %s links to %q, want %q", id, link, spec.AttemptTempDir)
		}
		return temp
	}
	temp := prepare("j-1.e1.r0", 2)
	if peer, next, solo := prepare("j-1.e1.r1", 2), prepare("j-1.e2.r0", 2), prepare("j-1.e3.r0", 1); temp == "" || peer != temp || next == temp || solo != "" {
		t.Fatalf("the attempt temp directories are %q (rank 0), %q (rank 1), %q (next attempt) and %q (single task); want one shared only by the two ranks",
			temp, peer, next, solo)
	}
	for i, id := range []string{"j-1.e1.r0", "j-1.e1.r1"} {
		if err := s.RecordExit(id, exec.Exit{}); err != nil {
			t.Fatal(err)
		}
		s.ReleaseAttemptDir(id)
		if _, err := os.Lstat(temp); (err == nil) != (i == 0) {
			t.Errorf("Lstat() of the shared temp directory after %d of 2 ranks ended returned %v, want it deleted only after both",
				i+1, err)
		}
	}
	if err := exec.RemoveTaskDir(s.TaskDir("j-1.e2.r0")); err != nil {
		t.Fatal(err)
	}
	s.removeUnusedAttemptDirs()
	if left, err := os.ReadDir(s.Attempts.Dir); len(left) > 0 || err != nil {
		t.Errorf("the attempt directories %v remain (error %v), want none", left, err)
	}
}

func TestTasksInIsolatedQueueGetPrivateDirsPerAttempt(t *testing.T) {
	node := &pb.Node{}
	s := Site{TasksDir: t.TempDir(), Attempts: &AttemptDirs{Dir: t.TempDir()}, Node: func() *pb.Node { return node }}
	prepare := func(id, image string) (exec.Spec, error) {
		a := shellTask(t, id, "true")
		a.IsolatedQueue, a.Role.Image = "red", image
		return s.Prepare(a, 1)
	}
	for image, want := range map[string]string{
		"":       "queue red is isolated, which requires an agent that runs as root on Linux 5.8 or later with cgroup v2; on the node, run: llmos agent --check",
		"debian": "queue red is isolated, and llmos cannot isolate Docker or Podman containers; run the image with Apptainer, or use another queue",
	} {
		if _, err := prepare("j-1.e1.r0", image); err == nil || err.Error() != want {
			t.Errorf("preparing a container task in an isolated queue returned %v, want %q", err, want)
		}
	}
	node.IsolatesQueues = true
	ids, specs := []string{"j-1.e2.r0", "j-1.e2.r1"}, []exec.Spec{}
	for _, id := range ids {
		spec, err := prepare(id, "")
		if err != nil {
			t.Fatal(err)
		}
		specs = append(specs, spec)
	}
	if got := specs[0].Isolation; got.Tag == 0 || got.SharedMemDir == "" || got != specs[1].Isolation {
		t.Errorf("the two ranks have the isolation settings %+v and %+v, want the same nonzero tag and shared memory directory",
			got, specs[1].Isolation)
	}
	for _, id := range ids {
		if err := s.RecordExit(id, exec.Exit{}); err != nil {
			t.Fatal(err)
		}
		s.ReleaseAttemptDir(id)
	}
	if _, err := os.Stat(filepath.Dir(specs[0].Isolation.SharedMemDir)); err == nil {
		t.Error("the private /dev/shm remains after the attempt, want it deleted")
	}
}
