package taskenv

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"llmos/agent/exec"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
)

// newSiteInMountDir returns a site whose data directory is inside a directory that jobs may mount.
func newSiteInMountDir(t *testing.T) (_ Site, mountDir string) {
	dir := t.TempDir()
	if err := errors.Join(os.MkdirAll(dir+"/agent/tasks/other", 0o755), os.Mkdir(dir+"/datasets", 0o755), os.Symlink("agent/tasks", dir+"/link")); err != nil {
		t.Fatal(err)
	}
	node := &pb.Node{Folders: []*pb.HostFolder{{Path: dir}}, Engine: &pb.ContainerEngine{FileRunner: "/usr/bin/apptainer"}}
	return Site{TasksDir: dir + "/agent/tasks", PrivatePaths: []string{dir + "/agent"}, Node: func() *pb.Node { return node }}, dir
}

func TestSandboxedTaskCannotMountAgentDirectories(t *testing.T) {
	s, dir := newSiteInMountDir(t)
	for source, wantConfined := range map[string]bool{"/datasets": true, "": false, "/agent/tasks/other": false, "/link": false} {
		for _, confined := range []bool{false, true} {
			_, err := s.resolveMounts(&pb.Assignment{Task: &pb.Task{Id: "t-1.e1.r0"}, Standing: &pb.Standing{Confined: confined},
				Role: &pb.RoleSpec{Image: "python", Mounts: []*pb.MountSpec{{Source: dir + source}}}})
			if (err == nil) != (wantConfined || !confined) {
				t.Errorf("mounting %q with confined = %t returned %v, want success: %t", source, confined, err, wantConfined || !confined)
			}
		}
	}
}

func TestMountErrorsDoNotRevealPrivateNames(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the test needs root")
	}
	s, dir := newSiteInMountDir(t)
	s.TaskUser = "nobody"
	if err := errors.Join(os.Chmod(dir, 0o755), os.MkdirAll(dir+"/private/other", 0o700)); err != nil {
		t.Fatal(err)
	}
	mount := func(parent, name string) string {
		_, err := s.resolveMounts(&pb.Assignment{Task: &pb.Task{Id: "t-1.e1.r0"}, Standing: &pb.Standing{Confined: true},
			Role: &pb.RoleSpec{Image: "python", Mounts: []*pb.MountSpec{{Source: dir + parent + name}}}})
		return strings.ReplaceAll(fmt.Sprint(err), parent+name, "/NAME")
	}
	for _, parent := range []string{"/private/", "/agent/tasks/", "/link/"} {
		if found, missing := mount(parent, "other"), mount(parent, "missing"); found != missing {
			t.Errorf("mounting an existing name in %s returned %q and a missing name %q, want the same error", parent, found, missing)
		}
	}
}

func TestContainerWorkdirCannotEscapeAllowedDirectory(t *testing.T) {
	s, dir := newSiteInMountDir(t)
	if err := os.Symlink(t.TempDir(), dir+"/datasets/outside"); err != nil {
		t.Fatal(err)
	}
	for workdir, want := range map[string]bool{"/data": true, "/data/outside": false} {
		a := &pb.Assignment{Task: &pb.Task{Id: "t-1.e1.r0"},
			Role: &pb.RoleSpec{Image: "python", Workdir: workdir, Mounts: []*pb.MountSpec{{Source: dir + "/datasets", Target: "/data"}}}}
		d, err := s.OpenWorkdir(a, s.fileAccessAs(a, nil))
		if err == nil {
			d.Close()
		}
		if (err == nil) != want {
			t.Errorf("opening the working directory %s returned %v, want success: %v", workdir, err, want)
		}
	}
}

func TestImageFileInOtherTaskDirIsRejected(t *testing.T) {
	s, dir := newSiteInMountDir(t)
	for image, want := range map[string]error{"/datasets/image.sif": nil, "/link/other/image.sif": taskfs.ErrHidden} {
		_, err := s.Prepare(&pb.Assignment{Task: &pb.Task{Id: "t-1.e1.r0"}, Role: &pb.RoleSpec{Image: dir + image}}, 1)
		if !errors.Is(err, want) {
			t.Errorf("preparing %s returned %v, want %v", image, err, want)
		}
	}
}

func TestJobDirMountIsPinnedIfItsPathCouldBeSwapped(t *testing.T) {
	s := Site{TasksDir: t.TempDir(), SharedDir: t.TempDir()}
	if err := os.Chmod(s.SharedDir, 0o777); err != nil {
		t.Fatal(err)
	}
	spec, err := s.Prepare(&pb.Assignment{Task: &pb.Task{Id: "t-1.e1.r0", JobId: "t-1"}, Role: &pb.RoleSpec{Image: "python"}, Standing: &pb.Standing{Confined: true}}, 1)
	if want := (exec.Mount{Source: spec.JobDir, Target: spec.JobDir, AllowedDir: s.SharedDir}); err != nil || !slices.Contains(spec.Mounts, want) {
		t.Errorf("the mounts are %v (%v), want %v among them", spec.Mounts, err, want)
	}
}

// A job can be named so that its ID equals the name of an existing directory, such as imagenet-2012.
func TestCreatingJobDirDoesNotTakeOverExistingDirectory(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/data", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if awaitsTransfer(dir) {
		t.Error("awaitsTransfer() = true for a directory with content, want false")
	}
}
