package taskenv

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

func TestAllowedMountDirSettingIsParsed(t *testing.T) {
	for text, want := range map[string]string{
		"/datasets": "/datasets", "/datasets/:ro": "/datasets ro", "datasets=/mnt/nfs:ro": "datasets /mnt/nfs ro", "/a=b": "/a=b",
		"": "", "datasets": "", "=/x": "", "a/b=/x": "", "/a:/b": "",
	} {
		f, err := parseMountDir(text)
		got := strings.TrimSpace(f.GetName() + " " + f.GetPath())
		if f.GetReadOnly() {
			got += " ro"
		}
		if got != want || (err == nil) != (want != "") {
			t.Errorf("the mount setting %q was parsed as %q (error %v), want %q", text, got, err, want)
		}
	}
	if err := CheckMountDirs([]*pb.HostFolder{{Path: "/no/such"}}); err == nil || !strings.Contains(err.Error(), "/no/such is not a directory on this node") {
		t.Errorf("CheckMountDirs(/no/such) returned %v, want \"is not a directory on this node\"", err)
	}
}

// TestMountsAreLimitedToAllowedDirectories checks that a container can mount only the directories
// that the node allows, and cannot escape them through a symlink.
func TestMountsAreLimitedToAllowedDirectories(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"data/imagenet", "private", "data/more"} {
		if err := os.MkdirAll(filepath.Join(dir, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink("../private", filepath.Join(dir, "data/out")); err != nil {
		t.Fatal(err)
	}
	s := Site{TasksDir: dir, Node: func() *pb.Node {
		return &pb.Node{Folders: []*pb.HostFolder{{Name: "sets", Path: dir + "/data", ReadOnly: true}, {Path: dir + "/data/more"}}}
	}}
	task := func(workdir, source, target string) *pb.Assignment {
		return &pb.Assignment{Task: &pb.Task{Id: "t-1.e1.r0"}, Role: &pb.RoleSpec{Image: "python", Workdir: workdir, Mounts: []*pb.MountSpec{{Source: source, Target: target}}}}
	}
	for _, c := range []struct{ source, want, says string }{
		{dir + "/data/imagenet", dir + "/data/imagenet ro", ""},
		{"sets/imagenet", dir + "/data/imagenet ro", ""},
		{"sets", dir + "/data ro", ""},
		{dir + "/data/absent", "", "no such file"},
		{dir + "/data/out", "", "resolves to " + dir + "/private, which the node does not allow tasks to mount"},
		{dir + "/private", "", "the node does not allow tasks to mount " + dir + "/private"},
		{dir + "/data2", "", "the node does not allow tasks to mount"},
		{"others/x", "", "the node does not allow tasks to mount others/x"},
	} {
		all, err := s.resolveMounts(task("", c.source, "/seen"))
		got := ""
		for _, m := range all {
			if got = m.Source; m.ReadOnly {
				got += " ro"
			}
			if m.Target != "/seen" {
				t.Errorf("source %s is mounted at %s, want /seen", c.source, m.Target)
			}
		}
		if got != c.want || c.says != "" && (err == nil || !strings.Contains(err.Error(), c.says)) || c.says == "" && err != nil {
			t.Errorf("mounting %s returned %q (error %v), want %q", c.source, got, err, c.want+c.says)
		}
	}
	// The agent looks for a task's checkpoints in the mounted host directory, or else in the task's
	// home directory, to which files from the image are copied.
	home := exec.HomeDir(s.TaskDir("t-1.e1.r0"))
	for workdir, want := range map[string]string{"": home, "/workspace": home, "/seen/run": dir + "/data/imagenet/run"} {
		if got := s.Workdir(task(workdir, "sets/imagenet", "/seen")); got != want {
			t.Errorf("Workdir() with workdir %q = %s, want %s", workdir, got, want)
		}
	}
}
