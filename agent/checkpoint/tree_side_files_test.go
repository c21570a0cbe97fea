package checkpoint

import (
	"io/fs"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/test/harness/wait"
	"llmos/transport/savetree"
)

// advanceFileClock makes the next write newer than everything before the call.
func (d *trackedDir) advanceFileClock() {
	from := time.Now()
	wait.For(d.t, "the file clock to advance", func() bool { return time.Since(from) > fileClockSlack })
}

func (d *trackedDir) finishSave(name string) {
	d.advanceFileClock()
	d.writeFile(name+"/model.pt", minimalTorchFile)
	d.writeFile(name+"/"+doneMarker, "")
}

func (d *trackedDir) planNow(task TaskState) Decision {
	scan, err := d.Scan(TreeDir{Root: d.root, Path: "out"}, &Observation{Task: task, Now: time.Now()})
	d.failOnError(err)
	return d.Plan(scan)
}

func (d *trackedDir) checkStoredSize(name string, want int) {
	d.t.Helper()
	if f, found := d.Index.FilesByPath()[name]; !found || f.Size != int64(want) {
		d.t.Fatalf("the stored tree has %s: %v, with %d bytes; want %d bytes", name, found, f.Size, want)
	}
}

func TestFinishedSaveIncludesClosedFilesOfAnyNameAndContent(t *testing.T) {
	for name, content := range map[string]string{
		"log.json": "{\"a\": 1}\n{\"a\": 2}\n", "empty.json": "", "text.json": "words", "cut.json": `{"a": [1,`,
		"uv.lock": "a", "tmp_notes.txt": "a", "config.yaml~": "a", "eval_temp_0.7.jsonl": "{}", "partial.bin": "\x00data",
		".mean.npy": "\x00data", "tmp/notes.txt": "a", ".cache/blob": "\x00", "empty.bin": "", "cut.zip": "PK\x03\x04\x00",
		"best/training_args.bin": minimalTorchFile, "notes.txt": "ignore step-0 and its files",
		"temp_1.npy": "\x00data", "tmp_2/data.bin": "\x00data", ".shard-7.bin": "\x00data", "download_9.zip": "PK\x03\x04\x00",
	} {
		t.Run(name, func(t *testing.T) {
			d := newTrackedDir(t)
			d.writeFile("step-0/model.pt", minimalTorchFile[:6])
			for _, save := range []string{"step-1", "step-2", "step-3"} {
				d.writeFile(name, content)
				d.finishSave(save)
				stored := d.scanAfter(0)
				if !slices.Contains(stored, name) || slices.Contains(stored, "step-0/model.pt") || d.Index.Primary != save {
					t.Fatalf("the tree has %q and resumes from %q, want %s and %s without step-0", stored, d.Index.Primary, name, save)
				}
				info, err := d.root.Stat("out/" + name)
				d.failOnError(err)
				if d.Index.FilesByPath()[name].Modified != info.ModTime().UnixNano() {
					t.Fatalf("%s has an earlier version of %s, want the current one", save, name)
				}
			}
		})
	}
}

func TestMergedTreeHasTemporaryEntriesOfOtherRanks(t *testing.T) {
	for _, name := range []string{"tmp/data.bin", ".cache/blob", "temp_1/data.bin", "partial-77/data.bin", "temp_1.npy", ".notes"} {
		for _, hasShard := range []bool{false, true} {
			leader, other := newTrackedDir(t), newTrackedDir(t)
			other.Rank = 1
			other.Index.Rank = 1
			other.InGang = true
			other.writeFile(name, "\x00data")
			want := []string{name}
			if hasShard {
				other.advanceFileClock()
				other.writeFile("tmp-step-1/shard.pt", minimalTorchFile)
				want = append(want, "step-1/shard.pt")
			}
			leader.finishSave("step-1")
			leader.scanAfter(0)
			obs := &Observation{Now: time.Now().Add(SettleDelay), Leader: &LeaderTree{KeptSteps: []int64{1}, Saved: time.Now()}}
			scan, err := other.Scan(TreeDir{Root: other.root, Path: "out"}, obs)
			other.failOnError(err)
			if plan := other.Plan(scan).Tree; plan != nil {
				other.Commit(plan, Digest{})
			}
			merged := savetree.Merge([]*savetree.Index{&leader.Index, &other.Index}, 0, 0).FilesByPath()
			for _, name := range want {
				if _, found := merged[name]; !found {
					t.Errorf("the merged tree lacks %s; rank 1 has a shard: %v", name, hasShard)
				}
			}
		}
	}
}

func TestOpenFileKeepsStoredVersionUntilClosed(t *testing.T) {
	const intact = `{"epoch": 1, "loss": 2}`
	for _, torn := range []string{"", `{"epoch": 2, `, `{"loss": Na`, "{}\n{}\n"} {
		d := newTrackedDir(t)
		d.writeFile("state.json", intact)
		d.finishSave("step-1")
		d.scanAfter(0)
		open, err := d.root.Create("out/state.json")
		d.failOnError(err)
		_, err = open.WriteString(torn)
		d.failOnError(err)
		d.finishSave("step-2")
		d.scanAfter(shrunkSettleDelay)
		d.checkStoredSize("state.json", len(intact))

		d.failOnError(open.Close()) // as the death of a worker would
		d.scanAfter(0)
		d.checkStoredSize("state.json", len(intact))
		d.finishSave("step-3")
		d.scanAfter(shrunkSettleDelay)
		d.checkStoredSize("state.json", len(torn))
	}
}

func TestCrashKeepsStoredVersionOfCutJSON(t *testing.T) {
	const intact = `{"epoch": 1, "loss": 2}`
	for _, torn := range []string{`{"epoch": 2, `, `{"loss": -Inf`, `{"a": "b`, "{}\n{"} {
		d := newTrackedDir(t)
		d.writeFile("state.json", intact)
		d.finishSave("step-1")
		d.scanAfter(0)
		d.writeFile("state.json", torn)
		d.finishSave("step-2")
		d.Commit(d.planNow(TaskInterrupted).Tree, Digest{})
		d.checkStoredSize("state.json", len(intact))
	}
}

func TestPointerToUnfinishedSaveIsOmitted(t *testing.T) {
	d := newTrackedDir(t)
	d.writeFile("step-1/model.pt", minimalTorchFile[:6])
	d.writeFile("latest", "step-1\n")
	d.finishSave("step-2")
	d.checkStoredFilesAfter(0, "step-2/.done", "step-2/model.pt")
}

func TestLinkThatIsNamedLikeSaveIsStoredAndReported(t *testing.T) {
	d := newTrackedDir(t)
	d.writeFile("config.txt", "a")
	d.failOnError(d.root.Symlink("/scratch/step-1", "out/step-1"))
	if skipped := d.planNow(TaskRunning).Skipped; len(skipped) != 1 || !strings.Contains(skipped[0].Reason, "only the link") {
		t.Errorf("Plan() reports %v, want that only the link is stored", skipped)
	}
	d.finishSave("step-2")
	d.checkStoredFilesAfter(0, "config.txt", "step-1->/scratch/step-1", "step-2/.done", "step-2/model.pt")
}

func TestUnreadableFileIsNamed(t *testing.T) {
	for name, want := range map[string][]string{
		"step-1/private.txt":  {"step-1/.done", "step-1/model.pt"},
		"step-1/optimizer.pt": nil,
	} {
		d := newTrackedDir(t)
		d.writeFile(name, minimalTorchFile)
		d.finishSave("step-1")
		d.Reject(d.planNow(TaskRunning).Tree, name, name+": "+fs.ErrPermission.Error(), true)
		if skipped := d.planNow(TaskRunning).Skipped; len(skipped) != 1 || !strings.Contains(skipped[0].Reason, name) {
			t.Errorf("Plan() reports %v, want the name %s", skipped, name)
		}
		d.checkStoredFilesAfter(0, want...)
	}
}
