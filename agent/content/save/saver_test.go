package save

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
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
