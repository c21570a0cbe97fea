package checkpoint

import (
	"maps"
	"strings"
	"testing"
	"time"

	"llmos/test/harness/wait"
)

// overwrite writes files in order, and lets the file clock advance by more than its slack afterwards.
func (d *trackedDir) overwrite(size int, names ...string) {
	for _, name := range names {
		d.writeFile(name, strings.Repeat("\x00", size))
	}
	written := time.Now()
	wait.For(d.t, "the file clock to advance", func() bool { return time.Since(written) > 2*fileClockSlack })
}

// storesAfterKill reports whether a kill right now stores the directory as it is. It fails if the kill stores a mixture.
func (d *trackedDir) storesAfterKill() bool {
	dir, obs := TreeDir{Root: d.root, Path: "out"}, &Observation{Task: TaskInterrupted, Now: time.Now(), WasKilled: true}
	scan, err := d.Scan(dir, obs)
	d.failOnError(err)
	plan := d.Plan(scan).Tree
	if plan == nil {
		return false
	}
	if len(plan.accepted) != len(scan.items) {
		d.t.Fatalf("the tree has %d of %d changed entries, want all or none", len(plan.accepted), len(scan.items))
	}
	return true
}

func TestKillKeepsOnlyWholeInPlaceSave(t *testing.T) {
	for _, dir := range []string{"", "last/"} {
		model, optimizer := dir+"model.dat", dir+"optimizer.dat"
		for name, c := range map[string]struct {
			write func(*trackedDir)
			want  bool
		}{
			"after a save":      {func(d *trackedDir) { d.overwrite(9000, model, optimizer) }, true},
			"between two files": {func(d *trackedDir) { d.overwrite(9000, model) }, false},
			"within a file": {func(d *trackedDir) {
				d.overwrite(9000, model)
				d.overwrite(8999, optimizer)
			}, false},
			"between two files, after a save that is not stored": {func(d *trackedDir) {
				d.overwrite(9000, model, optimizer)
				d.overwrite(9000, model)
			}, false},
		} {
			t.Run(dir+name, func(t *testing.T) {
				d := newTrackedDir(t)
				d.overwrite(9000, model, optimizer)
				d.checkStoredFilesAfter(shrunkSettleDelay, model, optimizer)
				c.write(d)
				if got := d.storesAfterKill(); got != c.want {
					t.Errorf("the save is stored: %v, want %v", got, c.want)
				}
			})
		}
		t.Run(dir+"without a checkpoint", func(t *testing.T) {
			d := newTrackedDir(t)
			d.overwrite(9000, model, optimizer)
			if !d.storesAfterKill() {
				t.Error("the save is not stored")
			}
		})
	}
}

func TestFrequentInPlaceSavesAreStoredWhileTaskRuns(t *testing.T) {
	files := []string{"last/model.dat", "last/optimizer.dat"}
	d := newTrackedDir(t)
	d.overwrite(9000, files...)
	d.checkStoredFilesAfter(0)
	d.overwrite(9000, files[0])
	d.checkStoredFilesAfter(shortSettleDelay)
	d.overwrite(9000, files[1])
	d.checkStoredFilesAfter(shortSettleDelay, files...)

	before := maps.Clone(d.Files)
	d.overwrite(9000, files...)
	d.scanAfter(shortSettleDelay)
	for _, name := range files {
		if d.Files[name].ID == before[name].ID {
			t.Errorf("the tree has the earlier version of %s", name)
		}
	}
}
