package checkpoint

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// minimalTorchFile is the smallest file that looks like a complete PyTorch file.
var minimalTorchFile = "PK\x03\x04PK\x05\x06" + strings.Repeat("\x00", 18)

// trackedDir is a checkpoint directory with a tracker that stores nothing.
type trackedDir struct {
	*TreeTracker
	t    *testing.T
	root *os.Root
}

func newTrackedDir(t *testing.T) *trackedDir {
	root, err := os.OpenRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { root.Close() })
	return &trackedDir{NewTreeTracker(TreeOptions{Keep: 3}, "out", time.Now()), t, root}
}

func (d *trackedDir) failOnError(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *trackedDir) writeFile(name, content string) {
	d.failOnError(d.root.MkdirAll(filepath.Join("out", filepath.Dir(name)), 0o755))
	d.failOnError(d.root.WriteFile("out/"+name, []byte(content), 0o644))
}

// scanAfter commits the trees that are due if the task runs for the delay, and returns the stored files.
func (d *trackedDir) scanAfter(delay time.Duration) (files []string) {
	for {
		scan, err := d.Scan(TreeDir{Root: d.root, Path: "out"}, &Observation{Task: TaskRunning, Now: time.Now().Add(delay)})
		d.failOnError(err)
		plan := d.Plan(scan).Tree
		if plan == nil {
			break
		}
		d.Commit(plan, Digest{})
	}
	stored := d.Index.FilesByPath()
	for _, name := range slices.Sorted(maps.Keys(stored)) {
		if f := stored[name]; f.Link != "" {
			files = append(files, name+"->"+f.Link)
		} else if !f.Mode.IsDir() {
			files = append(files, name)
		}
	}
	return files
}

func (d *trackedDir) checkStoredFilesAfter(delay time.Duration, want ...string) {
	d.t.Helper()
	if got := d.scanAfter(delay); !slices.Equal(got, want) {
		d.t.Fatalf("the stored tree has the files %q, want %q", got, want)
	}
}

// startNextAttempt replaces the tracker with that of a next attempt, which resumes from the stored
// tree.
func (d *trackedDir) startNextAttempt() {
	own := d.Index
	restored := Restored{Tree: savetree.Merge([]*savetree.Index{&own}, 0, 0), Parts: []*chunk.Manifest{{}}, Own: &own, SameRanks: true}
	d.TreeTracker = NewTreeTracker(d.TreeOptions, "out", time.Now())
	d.failOnError(d.SetBaseline(TreeDir{Root: d.root, Path: "out"}, restored))
}

// shardedSaveFiles returns the sorted files of saves that consist of a model and three optimizer
// shards.
func shardedSaveFiles(steps ...string) (files []string) {
	for _, step := range steps {
		files = append(files, "model_"+step+".pt", "optim_"+step+"_rank0.pt", "optim_"+step+"_rank1.pt", "optim_"+step+"_rank2.pt")
	}
	slices.Sort(files)
	return files
}

func TestSaveWaitsForAsManyShardsAsPreviousSave(t *testing.T) {
	for name, resumes := range map[string]bool{"in the same attempt": false, "after a restore": true} {
		t.Run(name, func(t *testing.T) {
			d := newTrackedDir(t)
			var stored []string
			for _, step := range []string{"100", "200", "300"} {
				files := shardedSaveFiles(step)
				for _, file := range files {
					if len(stored) > 0 { // no earlier save predicts the files of the first save
						d.checkStoredFilesAfter(SettleDelay, stored...)
					}
					d.writeFile(file, minimalTorchFile)
				}
				stored = slices.Sorted(slices.Values(append(stored, files...)))
				d.checkStoredFilesAfter(SettleDelay, stored...)
				if resumes {
					d.startNextAttempt()
				}
			}
		})
	}
}

func TestSaveWaitsForCompanionsAfterOmittedSaveReturns(t *testing.T) {
	d := newTrackedDir(t)
	for _, step := range []string{"100", "200", "300", "400"} {
		for _, file := range shardedSaveFiles(step) {
			d.writeFile(file, minimalTorchFile)
		}
		d.scanAfter(SettleDelay)
	}
	d.checkStoredFilesAfter(SettleDelay, shardedSaveFiles("200", "300", "400")...)

	// The script begins to rotate the omitted save, so the last file of that save returns to the tree.
	for _, file := range shardedSaveFiles("100")[:3] {
		d.failOnError(d.root.Remove("out/" + file))
	}
	d.scanAfter(SettleDelay) // detects the deletions; the next scan lists the file
	stored := append(shardedSaveFiles("200", "300", "400"), "optim_100_rank2.pt")
	slices.Sort(stored)
	for _, file := range shardedSaveFiles("500") {
		d.checkStoredFilesAfter(SettleDelay, stored...)
		d.writeFile(file, minimalTorchFile)
	}
	d.failOnError(d.root.Remove("out/optim_100_rank2.pt"))
	d.checkStoredFilesAfter(SettleDelay, shardedSaveFiles("200", "300", "400", "500")...)
}

func TestNextSaveDoesNotSeparateCompanions(t *testing.T) {
	d := newTrackedDir(t)
	d.writeFile("model_100.pt", minimalTorchFile)
	d.writeFile("optim_100.pt", minimalTorchFile)
	d.scanAfter(SettleDelay)

	d.writeFile("model_200.pt", minimalTorchFile)
	open, err := d.root.Create("out/optim_200.pt")
	d.failOnError(err)
	defer open.Close()
	d.writeFile("model_300.pt", minimalTorchFile)
	d.checkStoredFilesAfter(SettleDelay, "model_100.pt", "optim_100.pt")

	_, err = open.WriteString(minimalTorchFile)
	d.failOnError(err)
	d.failOnError(open.Close())
	d.checkStoredFilesAfter(SettleDelay, "model_100.pt", "model_200.pt", "optim_100.pt", "optim_200.pt")
}

func TestLinkFollowsSavesWithoutSteps(t *testing.T) {
	d := newTrackedDir(t)
	for _, name := range []string{"a1b.pt", "a22b.pt"} {
		d.writeFile(name, minimalTorchFile)
		d.failOnError(d.root.RemoveAll("out/current"))
		d.failOnError(d.root.Symlink(name, "out/current"))
		d.scanAfter(SettleDelay)
	}
	d.checkStoredFilesAfter(SettleDelay, "a1b.pt", "a22b.pt", "current->a22b.pt")
}

func TestDeletionWithinOlderSaveIsRecorded(t *testing.T) {
	for name, scansBetween := range map[string]bool{"with the next save": false, "after the next save": true} {
		t.Run(name, func(t *testing.T) {
			d := newTrackedDir(t)
			for _, dir := range []string{"step-1", "step-2"} {
				if dir == "step-2" {
					d.scanAfter(SettleDelay)
				}
				d.writeFile(dir+"/actor/model.pt", minimalTorchFile)
				d.writeFile(dir+"/data.pt", minimalTorchFile)
				d.writeFile("latest", dir)
			}
			if scansBetween {
				d.scanAfter(SettleDelay)
			}
			d.failOnError(d.root.RemoveAll("out/step-1/actor"))
			d.checkStoredFilesAfter(SettleDelay, "latest", "step-1/data.pt", "step-2/actor/model.pt", "step-2/data.pt")
		})
	}
}

func TestFileThatNeverSettlesIsStoredWhenWhole(t *testing.T) {
	d := newTrackedDir(t)
	d.writeFile("last.ckpt", minimalTorchFile[:6])
	longAgo := time.Now().Add(-2 * SettleDelay)
	d.checkStoredFilesAfter(0)
	d.pending["last.ckpt"].began = longAgo.UnixNano()
	d.checkStoredFilesAfter(0)
	d.writeFile("last.ckpt", minimalTorchFile)
	d.checkStoredFilesAfter(0, "last.ckpt")
}

func TestTrainerStateMayBeOneLine(t *testing.T) {
	d := newTrackedDir(t)
	for content, want := range map[string]bool{`{"global_step": 20}`: false, `{"log": {"loss": 1}`: true, "{\n  \"log\": {\n  }": true, "{\n  \"a\": 1\n}\n": false} {
		d.writeFile(trainerStateFile, content)
		if got := isTruncatedFile(d.root, "out/"+trainerStateFile); got != want {
			t.Errorf("isTruncatedFile(%q) = %v, want %v", content, got, want)
		}
	}
}
