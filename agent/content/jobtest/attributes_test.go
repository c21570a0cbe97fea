package jobtest

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/proto/util/removeall"
)

func TestRestoreKeepsHardLinksAndDirectoryModes(t *testing.T) {
	j := newShardedJob(t, false, 1, outSpec())
	files := j.tasks[0].files
	at := func(name string) string { return filepath.Join(j.tasks[0].files.dir, name) }
	stat := func(name string) fs.FileInfo {
		info, err := os.Lstat(at(name))
		failOnError(t, err)
		return info
	}
	failOnError(t, os.MkdirAll(at("notes"), 0o750))
	for _, name := range []string{".new/frozen/vocab.txt", ".new/data/train.txt", ".new/data/equal.txt", "notes/a.txt"} {
		files.writeWholeFile(name, "text")
	}
	files.link("gone.pt", ".new/previous.pt")
	failOnError(t, os.Link(at(".new/data/train.txt"), at(".new/data/copy.txt")))
	failOnError(t, os.Link(at(".new/data/train.txt"), at("train.txt")))
	failOnError(t, os.Mkdir(at(".new/logs"), 0o700))
	failOnError(t, os.Mkdir(at(".new/data/plain"), 0o700))
	failOnError(t, os.Chmod(at(".new/data"), fs.ModeSetgid|0o775))
	failOnError(t, os.Chmod(at(".new/frozen"), fs.ModeSticky|0o555))
	want := map[string]fs.FileMode{
		"notes": fs.ModeDir | 0o750, "step-1/logs": fs.ModeDir | 0o700, "step-1/data": fs.ModeDir | fs.ModeSetgid | 0o775,
		"step-1/frozen": fs.ModeDir | fs.ModeSticky | 0o555, "step-1/previous.pt": fs.ModeSymlink | 0o777,
		"step-1/data/plain": fs.ModeDir | 0o700,
	}
	for step := 1; step <= 2; step++ { // the second save stores the restored files again
		j.save(step, 0)
		j.crash()
		j.startAttempt()
		restored := at(".")
		t.Cleanup(func() { failOnError(t, removeall.Writable(restored)) })
		for name, mode := range want {
			if got := stat(name).Mode(); got != mode {
				t.Errorf("after step %d, %s has the mode %v, want %v", step, name, got, mode)
			}
		}
		for name, isLink := range map[string]bool{"step-1/data/copy.txt": true, "train.txt": true, "step-1/data/equal.txt": false} {
			if got := os.SameFile(stat(name), stat("step-1/data/train.txt")); got != isLink {
				t.Errorf("after step %d, %s is a hard link: %v, want %v", step, name, got, isLink)
			}
		}
	}
}

func TestRestoreHasTemporaryEntriesOfAllRanks(t *testing.T) {
	for _, saving := range [][]int{{0}, {0, 1}} {
		for _, name := range []string{"tmp/data.bin", ".cache/blob", "temp_77/data.bin", "temp_1.npy"} {
			t.Run(fmt.Sprint(name, " saved by ", saving), func(t *testing.T) {
				j := newShardedJob(t, false, 2, outSpec())
				j.tasks[1].files.writeWholeFile(name, "\x00data")
				for step := 1; step <= 2; step++ {
					j.clock.now = j.clock.now.Add(time.Second)
					j.save(step, saving...)
					j.crash()
					j.startAttempt()
					got := readTree(t, j.tasks[0].files.dir)
					if resumed := j.tasks[1].getenv("LLMOS_RESUME_STEP"); resumed != fmt.Sprint(step) || got[name] != "\x00data" {
						t.Fatalf("the job resumes from step %q with %q, want step %d with %s", resumed, summarizeFiles(got), step, name)
					}
				}
			})
		}
	}
}

func TestRestoreOmitsShardThatRankWasWritingUnderTemporaryName(t *testing.T) {
	j := newShardedJob(t, false, 2, outSpec())
	saveAndWait := func(names ...string) {
		for rank, name := range names {
			j.tasks[rank].files.writeWholeFile(name+".tmp", "\x00state")
			j.tasks[rank].files.rename(name+".tmp", name)
		}
		for range 3 {
			j.clock.now = j.clock.now.Add(time.Minute)
			for _, task := range j.tasks {
				task.scanCheckpointDir(false)
			}
		}
	}
	saveAndWait("last.pt", "rng1.pt")
	j.tasks[1].files.writeWholeFile("rng1.pt.tmp", "half")
	j.clock.now = j.clock.now.Add(time.Second)
	saveAndWait("last.pt")
	j.crash()
	j.startAttempt()
	if got := readTree(t, j.tasks[0].files.dir); len(got) != 2 || got["last.pt"] == "" || got["rng1.pt"] == "" {
		t.Errorf("the job resumes with %q, want last.pt and rng1.pt", summarizeFiles(got))
	}
}
