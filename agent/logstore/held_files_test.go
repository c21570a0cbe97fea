package logstore

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
	"llmos/agent/resourcepolicy"
	"llmos/agent/taskenv"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

const (
	day         = 24 * time.Hour
	heldBytes   = 1 << 20
	heldDiskCap = 100 * heldBytes
)

// heldDisk has a cache and the directories of five ended tasks, of heldBytes each.
type heldDisk struct {
	*TaskDirRetention
	free     int64 // while nothing is deleted
	hasCache bool
}

var heldTasks = []string{"year", "month", "failed", "fresh", "copy"}

func newHeldDisk(t *testing.T, free int64) *heldDisk {
	site := taskenv.Site{TasksDir: t.TempDir()}
	d := &heldDisk{TaskDirRetention: NewTaskDirRetention(site, slog.New(slog.DiscardHandler)), free: free, hasCache: true}
	d.Disk.EvictCaches = func() { d.hasCache = false }
	d.Disk.Stat = func() resourcepolicy.DiskStats {
		deleted := int64(len(heldTasks) + 1 - len(d.remaining()))
		return resourcepolicy.DiskStats{Bytes: heldDiskCap, FreeBytes: d.free + deleted*heldBytes}
	}
	ages := map[string]time.Duration{"year": 365 * day, "month": 30 * day, "failed": 2 * day}
	for _, id := range heldTasks {
		dir := site.TaskDir(id)
		err := errors.Join(
			site.RecordExit(id, exec.Exit{State: exec.Succeeded, EndedMS: time.Now().Add(-ages[id]).UnixMilli()}),
			os.MkdirAll(exec.HomeDir(dir), 0o700),
			os.WriteFile(filepath.Join(exec.HomeDir(dir), "model"), make([]byte, heldBytes), 0o600))
		switch id {
		case "copy":
			err = errors.Join(err, exec.MarkFilesStored(dir))
		case "failed":
			err = errors.Join(err, exec.RetainWorkdir(dir))
		}
		if err = errors.Join(err, exec.RetainWrittenFiles(dir, id == "fresh")); err != nil {
			t.Fatal(err)
		}
		d.RetireTask(id, "")
	}
	return d
}

func (d *heldDisk) remaining() (names []string) {
	for _, id := range heldTasks {
		if _, err := os.Stat(exec.HomeDir(d.site.TaskDir(id))); err == nil {
			names = append(names, id)
		}
	}
	if d.hasCache {
		names = append(names, "cache")
	}
	return names
}

func (d *heldDisk) check(t *testing.T, wantRemaining, wantRecorded []string) {
	t.Helper()
	if got := d.remaining(); !slices.Equal(got, wantRemaining) {
		t.Errorf("the disk has %v, want %v", got, wantRemaining)
	}
	var recorded []string
	for _, deletion := range d.DeletedFiles() {
		recorded = append(recorded, deletion.TaskId)
	}
	if !slices.Equal(recorded, wantRecorded) {
		t.Errorf("DeletedFiles() names %v, want %v", recorded, wantRecorded)
	}
}

func TestResultsStayUntilRetentionOrDiskPressure(t *testing.T) {
	for name, c := range map[string]struct {
		free                int64
		retention           time.Duration
		remaining, recorded []string
	}{
		"enough space":    {50 * heldBytes, 0, []string{"year", "month", "failed", "fresh", "copy", "cache"}, nil},
		"retention":       {50 * heldBytes, 60 * day, []string{"month", "failed", "fresh", "copy", "cache"}, []string{"year"}},
		"cache is enough": {9 * heldBytes, 0, heldTasks, nil},
		"low disk":        {8 * heldBytes, 0, []string{"month", "failed", "fresh", "copy"}, []string{"year"}},
		"full disk":       {0, 0, []string{"failed"}, []string{"year", "month", "fresh"}},
	} {
		t.Run(name, func(t *testing.T) {
			d := newHeldDisk(t, c.free)
			d.Prune(&pb.LogRules{ResultRetentionMs: c.retention.Milliseconds()}, 0)
			d.check(t, c.remaining, c.recorded)
			if isShort := d.MissingDiskBytes() > 0; isShort != (c.free == 0) {
				t.Errorf("MissingDiskBytes() = %d with %d free bytes", d.MissingDiskBytes(), c.free)
			}
		})
	}
}

func TestPoolDeletesUnstoredFilesWhenAllAreOld(t *testing.T) {
	for name, c := range map[string]struct {
		rules    *pb.LogRules
		isAllOld bool
		recorded []string
	}{
		"host in use":        {&pb.LogRules{}, true, nil},
		"recent files":       {&pb.LogRules{AwaitsRelease: true}, false, nil},
		"old files":          {&pb.LogRules{AwaitsRelease: true}, true, []string{"year", "failed"}},
		"explicit retention": {&pb.LogRules{AwaitsRelease: true, ResultRetentionMs: (400 * day).Milliseconds()}, true, nil},
	} {
		t.Run(name, func(t *testing.T) {
			d := newHeldDisk(t, 50*heldBytes)
			if err := exec.MarkUnstoredFiles(d.site.TaskDir("year")); err != nil {
				t.Fatal(err)
			}
			if c.isAllOld {
				d.held[slices.Index(heldTasks, "failed")].endedAt = time.Now().Add(-8 * day)
			}
			d.Prune(c.rules, 0)
			isDeleted := func(id string) bool { return slices.Contains(c.recorded, id) }
			d.check(t, append(slices.DeleteFunc(slices.Clone(heldTasks), isDeleted), "cache"), c.recorded)
			if keepsHost := len(d.TasksWithUnstoredFiles()) > 0; keepsHost != (c.recorded == nil) {
				t.Errorf("TasksWithUnstoredFiles() = %v", d.TasksWithUnstoredFiles())
			}
		})
	}
}

func TestEveryDeletionIsReportedAcrossRestarts(t *testing.T) {
	const count = 2*limits.DeletedFilesPerReport + 1
	d := newHeldDisk(t, 50*heldBytes)
	var want, got []string
	for i := range count {
		want = append(want, fmt.Sprint("task-", i))
		d.addDeletion(&heldDir{id: want[i]}, "")
	}
	d.publishDeletions()
	for range 4 {
		restarted := NewTaskDirRetention(d.site, d.log)
		restarted.LoadEndedTasks(nil)
		var recordedMS int64
		for _, deletion := range restarted.DeletedFiles() {
			got = append(got, deletion.TaskId)
			recordedMS = deletion.DeletedMs
		}
		if keepsHost := slices.Contains(restarted.TasksWithUnstoredFiles(), want[count-1]); keepsHost != (len(got) < count) {
			t.Errorf("after %d reported deletions, the last deletion keeps the host: %t", len(got), keepsHost)
		}
		restarted.Prune(&pb.LogRules{RecordedDeletionMs: recordedMS}, 0)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the reports name %v, want %v", got, want)
	}
}

func TestRequestDeletesCachesCopiesAndOldestResultsInOrder(t *testing.T) {
	d := newHeldDisk(t, 50*heldBytes)
	if got := d.ReclaimableBytes() / heldBytes; got != 4 {
		t.Errorf("ReclaimableBytes() covers %d directories, want 4", got)
	}
	const fits = 48 * heldBytes // 2% of the disk must stay free
	for extra, want := range [][]string{
		{"year", "month", "failed", "fresh", "copy", "cache"},
		{"year", "month", "failed", "fresh", "copy"},
		{"year", "month", "failed", "fresh"},
		{"month", "failed", "fresh"},
	} {
		if !d.MakeRoom(fits+int64(extra)*heldBytes) || !slices.Equal(d.remaining(), want) {
			t.Errorf("after a request for %d more directories, the disk has %v, want %v", extra, d.remaining(), want)
		}
	}
	if d.MakeRoom(heldDiskCap) {
		t.Error("MakeRoom() for the whole disk = true, want false")
	}
	d.check(t, []string{"failed"}, []string{"year", "month", "fresh"})
}

func TestCountLimitDeletesCopiesBeforeResults(t *testing.T) {
	d := newHeldDisk(t, 50*heldBytes)
	d.maxTasks = 3
	d.Prune(&pb.LogRules{}, 0)
	d.check(t, []string{"month", "failed", "fresh", "cache"}, []string{"year"})
}

func TestLogOfRetainedResultExpires(t *testing.T) {
	d := newHeldDisk(t, 50*heldBytes)
	for _, id := range []string{"month", "fresh"} {
		dir := tasklog.UsageDir(d.site.TaskDir(id))
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "0"), []byte("line"), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	d.Prune(&pb.LogRules{}, 0)
	for id, wantLog := range map[string]bool{"month": false, "fresh": true} {
		if _, err := os.Stat(tasklog.UsageDir(d.site.TaskDir(id))); (err == nil) != wantLog {
			t.Errorf("Stat() of the log of %s returned %v, want the log to exist: %t", id, err, wantLog)
		}
	}
	d.check(t, append(slices.Clone(heldTasks), "cache"), nil)
}
