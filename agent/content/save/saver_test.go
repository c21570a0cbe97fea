package save

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/agent/content"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// TestCheckpointScanStoresOnlyMostPreferredKindOfFinishedSave checks that a scan of the checkpoint
// directory stores only one finished checkpoint: "step-10" is preferred to "final", and "final" to
// "best". The choice must not depend on the order in which the task wrote the checkpoints, or on
// whether this is the task's last scan.
func TestCheckpointScanStoresOnlyMostPreferredKindOfFinishedSave(t *testing.T) {
	for _, c := range []struct {
		files []string
		want  string
	}{
		{[]string{"step-10/.done", "final/.done", "best/.done"}, "step-10"},
		{[]string{"best/.done", "final/.done", "step-10/.done"}, "step-10"},
		{[]string{"final/.done", "best/.done"}, "final"},
		{[]string{"best/.done", "final/.done"}, "final"},
		{[]string{"final/.done", "step-10/unfinished"}, "final"},
	} {
		for _, lastScan := range []bool{false, true} {
			t.Run(fmt.Sprintf("%v last=%t", c.files, lastScan), func(t *testing.T) {
				var stored []string
				site, workdir := taskenv.Site{TasksDir: t.TempDir()}, t.TempDir()
				manager, err := content.NewManager(content.ManagerOptions{Dir: t.TempDir(), Site: site, Log: discardLogger, Report: func(r *pb.CheckpointReport) {
					if r.Checkpoint.Fault == "" {
						stored = append(stored, r.Checkpoint.Name)
					}
				}})
				if err != nil {
					t.Fatal(err)
				}
				manager.Store.Reserve = 0
				task := &pb.Task{Id: "j-1.e1.r0", JobId: "j-1", Epoch: 1}
				taskDir := site.TaskDir(task.Id)
				err = os.MkdirAll(exec.HomeDir(taskDir), 0o755)
				saver := newSaver(t.Context(), manager,
					&pb.Assignment{Task: task, Role: &pb.RoleSpec{Workdir: workdir}, Checkpoint: &pb.CheckpointSpec{Path: "out"}}, nil)
				defer saver.Close()
				for _, name := range c.files {
					waitForFileClockTick()
					file := filepath.Join(workdir, "out", name)
					dir := filepath.Dir(file)
					err = errors.Join(err, os.MkdirAll(dir, 0o755),
						os.WriteFile(filepath.Join(dir, "weights"), []byte(name), 0o644), os.WriteFile(file, nil, 0o644))
				}
				if err = errors.Join(err, exec.WriteExit(taskDir, exec.Exit{State: exec.Failed, Code: 1})); err != nil {
					t.Fatal(err)
				}

				saver.scanAndStore(lastScan)
				if !slices.Equal(stored, []string{c.want}) {
					t.Errorf("scanAndStore() stored %v, want only %s", stored, c.want)
				}
			})
		}
	}
}

// A restarted agent gets the task's latest announcements again, including those of the saves that the task has deleted.
func TestAnnouncedSaveThatIsMissingRetainsNothing(t *testing.T) {
	for existing, wantRejected := range map[string][]string{"step-2": nil, "step-1": {"step-2"}} {
		t.Run(existing, func(t *testing.T) {
			var stored, rejected []string
			report := func(r *pb.CheckpointReport) {
				if r.Checkpoint.Fault == "" {
					stored = append(stored, r.Checkpoint.Name)
					return
				}
				rejected = append(rejected, r.Checkpoint.Name)
				if strings.Contains(r.Checkpoint.Fault, "remains") {
					t.Errorf("the rejection %q promises data that does not exist", r.Checkpoint.Fault)
				}
			}
			site := taskenv.Site{TasksDir: t.TempDir()}
			manager, err := content.NewManager(content.ManagerOptions{Dir: t.TempDir(), Site: site, Log: discardLogger, Report: report})
			if err != nil {
				t.Fatal(err)
			}
			manager.Store.Reserve = 0
			task := &pb.Task{Id: "j-1.e1.r0", JobId: "j-1", Epoch: 1}
			taskDir := site.TaskDir(task.Id)
			home := exec.HomeDir(taskDir)
			err = errors.Join(os.MkdirAll(home, 0o755), os.WriteFile(filepath.Join(home, existing), []byte("weights"), 0o644))
			if err != nil {
				t.Fatal(err)
			}
			assignment := &pb.Assignment{Task: task, Role: &pb.RoleSpec{}, Checkpoint: &pb.CheckpointSpec{Path: "out"}}
			saver := Open(t.Context(), manager, assignment)
			defer saver.Close()

			saver.Scan([]exec.CheckpointNotice{{Number: 1, Step: 1, Path: "step-1"}, {Number: 2, Step: 2, Path: "step-2"}}, false)
			if !slices.Equal(stored, []string{existing}) || !slices.Equal(rejected, wantRejected) {
				t.Errorf("Scan() stored %v and rejected %v, want %s and %v", stored, rejected, existing, wantRejected)
			}
			if exec.HasUnstoredFiles(taskDir) {
				t.Error("the task counts as having unstored files, which keep a pool's host")
			}
		})
	}
}
