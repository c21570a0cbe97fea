package checkpoint

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"io"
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

// compress overwrites files with gzip streams of incompressible data, and omits the last cut bytes of the last file.
func (d *trackedDir) compress(size, cut int, names ...string) {
	var file bytes.Buffer
	w := gzip.NewWriter(&file)
	_, err := io.CopyN(w, rand.Reader, int64(size))
	d.failOnError(errors.Join(err, w.Close()))
	for i, name := range names {
		if i == len(names)-1 {
			file.Truncate(file.Len() - cut)
		}
		d.writeFile(name, file.String())
	}
	d.overwrite(0)
}

func TestCompressedSaveCountsIfItHasItsEnd(t *testing.T) {
	for _, dir := range []string{"", "last/", "step-1/"} {
		files := []string{dir + "model.gz", dir + "optimizer.gz"}
		cases := map[string]struct{ size, cut int }{"smaller": {7000, 0}, "smaller, cut": {7000, 1}, "larger, cut": {12000, 1}}
		for name, c := range cases {
			t.Run(dir+name, func(t *testing.T) {
				d := newTrackedDir(t)
				d.compress(9000, 0, files...)
				scan, err := d.Scan(TreeDir{Root: d.root, Path: "out"}, &Observation{Task: TaskSucceeded, Now: time.Now()})
				d.failOnError(err)
				d.Commit(d.Plan(scan).Tree, Digest{})

				d.compress(c.size, c.cut, files...)
				if got := d.storesAfterKill(); got != (c.cut == 0) {
					t.Errorf("the save is stored: %v, want %v", got, c.cut == 0)
				}
			})
		}
	}
}

func TestFrequentSavesOfShrinkingSizeAreStoredWhileTaskRuns(t *testing.T) {
	files := []string{"model.gz", "optimizer.gz"}
	d := newTrackedDir(t)
	d.compress(9000, 0, files...)
	d.checkStoredFilesAfter(0)
	for _, size := range []int{8000, 7000} {
		d.compress(size, 0, files...)
		d.checkStoredFilesAfter(shortSettleDelay, files...)
		if got := d.Files[files[1]].ID.Size; got > int64(size)+100 {
			t.Errorf("the stored file has %d bytes, want about %d", got, size)
		}
	}
}

func TestCheckFileEnd(t *testing.T) {
	files := map[string]string{
		"gzip":   "1f8b08000000000002ff2b2e492d00003cfeb94304000000",
		"bzip2":  "425a6839314159265359d5d80759000001018002004c002000219a68334d133c5dc914e1424357601d64",
		"xz":     "fd377a585a000000ff12d9410200210116000000742fe5a301000373746570000001140467a6450906729e7a010000000000595a",
		"zlib":   "789c2b2e492d0000046601bd",
		"zstd":   "28b52ffd200421000073746570",
		"pickle": "8005950d000000000000007d948c0473746570944b01732e",
	}
	d := newTrackedDir(t)
	for format, text := range files {
		data, err := hex.DecodeString(text)
		d.failOnError(err)
		for size := range len(data) + 1 {
			d.writeFile(format, string(data[:size]))
			if got := CheckFileEnd(d.root, "out/"+format) == endPresent; got != (size == len(data)) {
				t.Errorf("%d of %d bytes of a %s file count as whole: %v", size, len(data), format, got)
			}
		}
	}
}
