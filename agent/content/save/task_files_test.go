package save

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/content"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// sharedHost is a node with one task under test and a neighbor that runs as the same Unix user.
type sharedHost struct {
	dir        string // contains the data directory and the directory "project"
	manager    *content.Manager
	assignment *pb.Assignment
	stored     []string // names of the reported content
	rejections []string
}

const neighborDir = "data/tasks/blue-1.e1.r0/work"

func newSharedHost(t *testing.T) *sharedHost {
	h := &sharedHost{dir: t.TempDir()}
	h.assignment = &pb.Assignment{Task: &pb.Task{Id: "red-2.e1.r0", JobId: "red-2", Epoch: 1}, Role: &pb.RoleSpec{Workdir: h.dir}}
	site := taskenv.Site{TasksDir: h.dir + "/data/tasks", PrivatePaths: []string{h.dir + "/data"}}
	var err error
	h.manager, err = content.NewManager(content.ManagerOptions{Dir: t.TempDir(), Site: site, Log: discardLogger, Report: func(r *pb.CheckpointReport) {
		if r.Checkpoint.Fault != "" {
			h.rejections = append(h.rejections, r.Checkpoint.Fault)
		} else {
			h.stored = append(h.stored, r.Checkpoint.Name)
		}
	}})
	err = errors.Join(err, os.Chmod(filepath.Dir(h.dir), 0o755), os.Chmod(h.dir, 0o755), os.MkdirAll(exec.HomeDir(site.TaskDir("red-2.e1.r0")), 0o755))
	err = errors.Join(err, os.WriteFile(filepath.Join(site.TaskDir("red-2.e1.r0"), "spec.json"), []byte("{}"), 0o600))
	for _, dir := range []string{neighborDir + "/step-1", "project/step-1"} {
		dir = filepath.Join(h.dir, dir)
		err = errors.Join(err, os.MkdirAll(dir, 0o755), os.WriteFile(dir+"/weights", []byte(dir), 0o644), os.WriteFile(dir+"/.done", nil, 0o644))
	}
	if err != nil {
		t.Fatal(err)
	}
	h.manager.Store.Reserve = 0
	return h
}

func TestTaskOutputCannotIncludeOtherTasksFiles(t *testing.T) {
	for _, c := range []struct {
		name, workdir, output string
		wantStored            bool
	}{
		{"ordinary output", "", "project/step-1", true},
		{"path", "", neighborDir, false},
		{"working directory", neighborDir, "step-1", false},
		{"linked working directory", "links/dir", "step-1", false},
		{"link in the output", "", "links/files", false},
		{"link in a packed output", "", "links/packed", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newSharedHost(t)
			links, weights := h.dir+"/links", "../../"+neighborDir+"/step-1/weights"
			if err := errors.Join(os.MkdirAll(links+"/files", 0o755), os.Mkdir(links+"/packed", 0o755), os.Symlink(filepath.Join(h.dir, neighborDir), links+"/dir"),
				os.Symlink(weights, links+"/files/weights"), os.Symlink(".", links+"/packed/self"), os.Symlink(weights, links+"/packed/weights")); err != nil {
				t.Fatal(err)
			}
			h.assignment.Role.Workdir = filepath.Join(h.dir, c.workdir)
			h.assignment.Outputs = []*pb.OutputSpec{{Path: c.output, Artifact: "out"}}
			output, err := NewResults(h.manager).storeOutput(t.Context(), h.assignment, 0, nil)
			if (err == nil) != c.wantStored || (output.manifest != nil) != c.wantStored {
				t.Errorf("storeOutput() stored %v and returned %v, want the output stored: %v", output.manifest, err, c.wantStored)
			}
		})
	}
}

func TestCheckpointCannotIncludeOtherTasksFiles(t *testing.T) {
	for _, c := range []struct{ name, workdir, path, announced string }{
		{"checkpoint path", "", neighborDir, ""},
		{"working directory", neighborDir, ".", ""},
		{"announced path", "", "empty", neighborDir + "/step-1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newSharedHost(t)
			h.assignment.Role.Workdir, h.assignment.Checkpoint = filepath.Join(h.dir, c.workdir), &pb.CheckpointSpec{Path: c.path}
			saver := newSaver(t.Context(), h.manager, h.assignment, nil)
			defer saver.Close()
			if c.announced != "" {
				saver.applyAnnouncements([]exec.CheckpointNotice{{Number: 1, Step: 1, Path: c.announced}})
			}
			saver.scanAndStore(true)
			if len(h.stored) > 0 || len(h.rejections) != 1 || !strings.Contains(h.rejections[0], "files of the agent or of other tasks") {
				t.Errorf("scanAndStore() stored %v and reported %q, want nothing stored and 1 rejection for other tasks' files",
					h.stored, h.rejections)
			}
		})
	}
}

func TestTaskOutputMustBeReadableByTaskUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	h := newSharedHost(t)
	a := h.assignment
	a.Role.User = "nobody"
	out := &pb.OutputSpec{Path: "project/step-1/weights", Artifact: "out"}
	a.Outputs = []*pb.OutputSpec{out}
	if err := h.manager.Site().ChownToTaskUser(a, []string{filepath.Join(h.dir, out.Path)}); err != nil {
		t.Fatal(err)
	}
	for mode, wantStored := range map[fs.FileMode]bool{0o711: true, 0o700: false} {
		if err := os.Chmod(h.dir+"/project", mode); err != nil {
			t.Fatal(err)
		}
		if _, err := NewResults(h.manager).storeOutput(t.Context(), a, 0, nil); (err == nil) != wantStored {
			t.Errorf("storeOutput() below a root-owned directory with mode %o returned %v, want success: %v", mode, err, wantStored)
		}
	}
}
