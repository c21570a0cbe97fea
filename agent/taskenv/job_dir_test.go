package taskenv

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/agent/exec"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
)

func newSharedSite(t *testing.T) Site {
	shared := t.TempDir()
	if err := errors.Join(os.Chmod(filepath.Dir(shared), 0o755), os.Chmod(shared, 0o777)); err != nil {
		t.Fatal(err)
	}
	return Site{TasksDir: t.TempDir(), SharedDir: taskfs.ResolveTrusted(shared), SharedEntries: &SharedEntries{}, TaskUser: "nobody"}
}

func prepareInSharedDir(t *testing.T, s Site, id string) (*pb.Assignment, exec.Spec) {
	t.Helper()
	job, suffix, _ := strings.Cut(id, ".")
	a := shellTask(t, "j-1."+suffix, "true")
	a.Task.Id = id
	a.Task.JobId = job
	spec, err := s.Prepare(a, 1)
	if err != nil {
		t.Fatal(err)
	}
	return a, spec
}

// prepareWithoutSandbox prepares a task on a node that does not hide the directories of other jobs.
func prepareWithoutSandbox(t *testing.T, s Site, id string) {
	t.Helper()
	s.SharedEntries = nil
	prepareInSharedDir(t, s, id)
}

func TestJobKeepsItsDirectoryAcrossAttemptsAndUpgrades(t *testing.T) {
	s := newSharedSite(t)
	if err := errors.Join(os.Mkdir(s.SharedDir+"/released-1", 0o750), os.Mkdir(s.SharedDir+"/llama-3", 0o750)); err != nil {
		t.Fatal(err)
	}
	prepareWithoutSandbox(t, s, "mixed-2.e1.r0")
	for _, c := range []struct {
		task string
		want string
	}{
		{"released-1.e2.r0", "released-1"},
		{"mixed-2.e1.r1", "mixed-2"},
		{"llama-3.e1.r0", ".llmos-jobs/llama-3"},
		{"llama-3.e2.r0", ".llmos-jobs/llama-3"},
		{"new-4.e1.r0", ".llmos-jobs/new-4"},
		{"new-4.e2.r0", ".llmos-jobs/new-4"},
	} {
		_, spec := prepareInSharedDir(t, s, c.task)
		if want := filepath.Join(s.SharedDir, c.want); spec.JobDir != want || !slices.Contains(spec.Env, "LLMOS_JOB_DIR="+want) {
			t.Errorf("task %s has the job directory %s, want %s", c.task, spec.JobDir, want)
		}
	}
	if target, err := os.Readlink(s.SharedDir + "/new-4"); target != ".llmos-jobs/new-4" {
		t.Errorf("Readlink(new-4) = %q, %v; want .llmos-jobs/new-4", target, err)
	}
}

func TestJobDirNeedsNoChangeOfOwner(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run tasks as another user")
	}
	_, spec := prepareInSharedDir(t, newSharedSite(t), "j-1.e1.r0")
	info, err := os.Stat(spec.JobDir)
	if err != nil || taskfs.Owner(info) == 0 || slices.Contains(spec.OwnedPaths, spec.JobDir) {
		t.Errorf("Stat() returned %v and OwnedPaths = %q, want a job directory that already belongs to the user", err, spec.OwnedPaths)
	}
}

func TestOnlyUnpublishedJobDirsAreHidden(t *testing.T) {
	s := newSharedSite(t)
	prepareInSharedDir(t, s, "other-1.e1.r0")
	prepareWithoutSandbox(t, s, "mixed-2.e1.r0")
	_, published := prepareInSharedDir(t, s, "published-4.e1.r0")
	if err := errors.Join(os.Chmod(published.JobDir, 0o755), os.Mkdir(s.SharedDir+"/llama-3", 0o750)); err != nil {
		t.Fatal(err)
	}
	s.SharedEntries = &SharedEntries{}
	a, spec := prepareInSharedDir(t, s, "own-5.e1.r0")
	if want := []string{s.jobsDir(), s.SharedDir + "/mixed-2"}; !slices.Equal(spec.OtherHiddenDirs, want) || !slices.Contains(spec.VisiblePaths, published.JobDir) {
		t.Errorf("the sandbox hides %q except for %q, want %q except for the published directory", spec.OtherHiddenDirs, spec.VisiblePaths, want)
	}

	a.Standing = &pb.Standing{Confined: true}
	for source, want := range map[string]string{
		"/llama-3":     "/llama-3=/mnt",
		"/.llmos-jobs": "/shared-cover=/mnt /J/published-4=/mnt/published-4 /J/own-5=/mnt/own-5",
		"":             "=/mnt /shared-cover=/mnt/J /J/published-4=/mnt/J/published-4 /J/own-5=/mnt/J/own-5 /empty-cover=/mnt/mixed-2",
	} {
		mounts, err := s.hideOtherJobDirs(a, []exec.Mount{{Source: s.SharedDir + source, Target: "/mnt"}})
		var got []string
		for _, m := range mounts {
			got = append(got, strings.NewReplacer(s.TaskDir(a.Task.Id), "", s.SharedDir, "", taskfs.JobsDirName, "J").Replace(m.Source+"="+m.Target))
		}
		if err != nil || !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("mounting %q gives %q (%v), want %s", source, got, err, want)
		}
	}

	if err := os.Mkdir(s.SharedDir+"/released-6", 0o750); err != nil {
		t.Fatal(err)
	}
	s.RecordEarlierJobDirs([]string{"released-6.e1.r0"})
	for name, want := range map[string]error{"own-5": nil, "published-4": nil, "llama-3": nil,
		"other-1": taskfs.ErrHidden, "mixed-2": taskfs.ErrHidden, "released-6": taskfs.ErrHidden} {
		dir, err := s.fileAccessAs(a, nil).Open(s.SharedDir + "/" + name)
		if err == nil {
			dir.Close()
		}
		if !errors.Is(err, want) {
			t.Errorf("opening %s returned %v, want %v", name, err, want)
		}
	}
}

func TestEveryRankTransfersJobDirThatRootCreated(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run tasks as another user")
	}
	s := newSharedSite(t)
	if err := os.Chmod(s.SharedDir, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"j-1.e1.r0", "j-1.e1.r1", "j-1.e2.r0"} {
		_, spec := prepareInSharedDir(t, s, id)
		if !slices.Contains(spec.OwnedPaths, spec.JobDir) {
			t.Errorf("OwnedPaths of %s = %q, want the job directory", id, spec.OwnedPaths)
		}
	}
}

func TestSharedDirInWhichOnlyJobsDirIsWritable(t *testing.T) {
	s := newSharedSite(t)
	isRoot := os.Geteuid() == 0
	if !isRoot {
		s.TaskUser = ""
	}
	if err := errors.Join(s.makeJobsDir(nil), os.Chmod(s.SharedDir, 0o555)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Chmod(s.SharedDir, 0o755) })
	_, spec := prepareInSharedDir(t, s, "j-1.e1.r0")
	if want := s.jobsDir() + "/j-1"; spec.JobDir != want {
		t.Errorf("JobDir = %s, want %s", spec.JobDir, want)
	}
	if _, err := os.Readlink(s.SharedDir + "/j-1"); isRoot && err != nil {
		t.Errorf("the job directory has no link: %v", err)
	}
}
