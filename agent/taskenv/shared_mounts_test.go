package taskenv

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

func TestSharedDirMountHidesOtherJobs(t *testing.T) {
	nfs, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	s := Site{TasksDir: t.TempDir(), SharedDir: nfs + "/jobs", SharedEntries: &SharedEntries{}, TaskUser: "nobody"}
	if err := errors.Join(os.MkdirAll(s.SharedDir+"/datasets", 0o755), os.Mkdir(s.SharedDir+"/own-1", 0o750), os.Mkdir(s.SharedDir+"/other-1_3", 0o750),
		os.Mkdir(s.SharedDir+"/published-2", 0o755), os.Symlink("datasets", s.SharedDir+"/latest")); err != nil {
		t.Fatal(err)
	}
	a := &pb.Assignment{Task: &pb.Task{Id: "own-1.e1.r0", JobId: "own-1"}, Standing: &pb.Standing{Confined: true}}
	cover := filepath.Join(s.TaskDir("own-1.e1.r0"), sharedCoverName)
	for source, want := range map[string]string{
		"":               "/=/mnt cover=/mnt/jobs /jobs/datasets=/mnt/jobs/datasets /jobs/published-2=/mnt/jobs/published-2 /jobs/own-1=/mnt/jobs/own-1",
		"/jobs":          "cover=/mnt /jobs/datasets=/mnt/datasets /jobs/published-2=/mnt/published-2 /jobs/own-1=/mnt/own-1",
		"/jobs/datasets": "/jobs/datasets=/mnt",
	} {
		mounts, err := s.hideOtherJobDirs(a, []exec.Mount{{Source: nfs + source, Target: "/mnt", AllowedDir: nfs}})
		var got []string
		for _, m := range mounts {
			got = append(got, strings.NewReplacer(cover, "cover", nfs+"=", "/=", nfs, "").Replace(m.Source+"="+m.Target))
		}
		if err != nil || !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("mounting %q gives %q (%v), want %s", source, got, err, want)
		}
	}
	if target, err := os.Readlink(cover + "/latest"); target != "datasets" {
		t.Errorf("Readlink(latest) in the covering directory = %q, %v; want \"datasets\"", target, err)
	}
}
