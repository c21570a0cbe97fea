package logstore

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"llmos/agent/device"
	"llmos/agent/exec"
	"llmos/agent/resourcepolicy"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// TestFinishedTaskDirsAreDeletedWhenDiskIsFull fills a disk's blocks or inodes with the directories of
// finished tasks that printed nothing. The node must free enough space to work again, and keep most
// of the directories.
func TestFinishedTaskDirsAreDeletedWhenDiskIsFull(t *testing.T) {
	for name, options := range map[string]string{"blocks": "size=4m,nr_inodes=100000", "files": "size=1g,nr_inodes=2000"} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := syscall.Mount("small", dir, "tmpfs", 0, options); err != nil {
				t.Skip("no small disk can be made here:", err)
			}
			t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
			site, quiet := taskenv.Site{TasksDir: dir}, slog.New(slog.DiscardHandler)
			folders := NewTaskDirRetention(site, quiet)
			short := func() int64 { return resourcepolicy.DiskBytesToFree(device.StatDisk(dir)) }
			l, err := NewReplicator(ReplicatorOptions{Dir: dir, Site: site, PruneTaskDirs: folders.Prune, BytesToFree: short, Log: quiet})
			if err != nil {
				t.Fatal(err)
			}
			var watch resourcepolicy.DiskPressure
			ran := 0
			for ; watch.Evaluate(device.StatDisk(dir)) == ""; ran++ {
				id := fmt.Sprintf("j-%05d", ran)
				if err := errors.Join(site.RecordExit(id, exec.Exit{State: exec.Succeeded, EndedMS: time.Now().UnixMilli()}),
					os.Mkdir(filepath.Join(site.TaskDir(id), "log"), 0o700), os.WriteFile(filepath.Join(site.TaskDir(id), "claim"), []byte("{}"), 0o600)); err != nil {
					t.Fatal(err)
				}
				folders.RetireTask(id, "default")
			}
			for short() > 0 {
				if l.pruneLocalLogs(t.Context(), &pb.LogRules{}) {
					t.Fatalf("pruneLocalLogs() could free no more space with %d of %d tasks left, want it to clear the disk pressure",
						len(folders.retained), ran)
				}
			}
			if why := watch.Evaluate(device.StatDisk(dir)); why != "" || len(folders.retained) < ran*4/5 {
				t.Errorf("pruning kept %d of %d tasks and left the disk pressure %q, want at least four fifths kept and no pressure",
					len(folders.retained), ran, why)
			}
		})
	}
}
