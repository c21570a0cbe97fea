package jobtest

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"pgregory.net/rapid"

	"llmos/agent/exec"
)

// This file generates training scripts. A script performs each file operation twice: in the directory of
// its rank, and in a plain directory that all ranks share. That directory is the oracle.

// The layouts that a script can write.
const (
	layoutTrainer   = "trainer"   // a directory with a last file; the other ranks add their random state
	layoutDCP       = "dcp"       // a shard per rank, and an index that rank 0 writes after a barrier
	layoutMegatron  = "megatron"  // a directory in an unknown format, and a pointer file
	layoutFlat      = "flat"      // several files per step
	layoutLast      = "last"      // files that every save replaces
	layoutAnnounced = "announced" // each rank renames and announces a directory with its own name
	layoutRenamed   = "renamed"   // all ranks write a temporary directory, which rank 0 renames
	layoutOneDir    = "one dir"   // like layoutDCP, but every save overwrites one directory
)

// saverStyle describes a generated script.
type saverStyle struct {
	Layout      string
	Ranks       int
	Parent      string // the directory of the saves below the checkpoint directory
	ByRename    bool   // single files are written under a temporary name
	Pointer     string // "", "file" or "link"
	SideFile    bool
	Log         bool
	Notes       string // a key of oddSideFiles that the script writes before its first save, or ""
	OutsideLink string // the target of a link in each save that is a directory, or ""
	Rotation    int    // the number of saves that the script keeps; 0 keeps all
	DeleteFirst bool
	KeepsBest   bool // the first save stays the best one
}

// oddSideFiles has the content of side files whose names or formats suggest that they are unfinished.
var oddSideFiles = map[string]string{
	"lines.json":       "{\"loss\": 2}\n{\"loss\": 1}\n",
	"empty.json":       "",
	"text.json":        "no value",
	"cut.json":         `{"loss": [2, `,
	"uv.lock":          "version = 1",
	"partial_scores":   "0.5",
	"eval_temp.jsonl":  "{}\n",
	"settings.yaml~":   "rate: 1",
	".statistics.data": "\x00",
	"tmp/notes.txt":    "notes",
}

func drawSaverStyle(t *rapid.T) saverStyle {
	s := saverStyle{
		Layout:   rapid.SampledFrom([]string{layoutTrainer, layoutDCP, layoutMegatron, layoutFlat, layoutLast, layoutAnnounced, layoutRenamed, layoutOneDir}).Draw(t, "layout"),
		Ranks:    rapid.IntRange(1, 4).Draw(t, "ranks"),
		Parent:   rapid.SampledFrom([]string{"", "", "checkpoints", "run/saves"}).Draw(t, "parent"),
		ByRename: rapid.Bool().Draw(t, "by rename"),
		SideFile: rapid.Bool().Draw(t, "side file"),
		Log:      rapid.Bool().Draw(t, "log"),
	}
	s.Notes = rapid.SampledFrom(append([]string{"", ""}, slices.Sorted(maps.Keys(oddSideFiles))...)).Draw(t, "notes")
	s.OutsideLink = rapid.SampledFrom([]string{"", "", "/nonexistent/data", "../../../../../data"}).Draw(t, "outside link")
	if !s.isNumbered() {
		return s
	}
	s.Pointer = rapid.SampledFrom([]string{"", "file", "link"}).Draw(t, "pointer")
	if s.Layout == layoutMegatron {
		s.Pointer = "file"
	}
	s.Rotation = rapid.SampledFrom([]int{0, 0, 1, 2, 4}).Draw(t, "rotation")
	s.DeleteFirst = s.Rotation > 1 && rapid.Bool().Draw(t, "deletes first")
	s.KeepsBest = s.Layout == layoutTrainer && rapid.Bool().Draw(t, "keeps best")
	return s
}

func (s saverStyle) isNumbered() bool { return s.Layout != layoutLast && s.Layout != layoutOneDir }

// entries returns the paths that a rank creates for a save, and deletes when it rotates the save.
func (s saverStyle) entries(rank, n int) (names []string) {
	step := n * 50
	switch {
	case s.Layout == layoutFlat:
		names = []string{fmt.Sprintf("optim_%06d_rank%d.pt", step, rank)}
		if rank == 0 {
			names = slices.Insert(names, 0, fmt.Sprintf("model_%06d.pt", step))
		}
	case s.Layout == layoutLast:
		names = []string{fmt.Sprintf("rng_rank%d.pt", rank)}
		if rank == 0 {
			names = slices.Insert(names, 0, "last.pt")
		}
	case s.Layout == layoutAnnounced && rank > 0:
		names = []string{fmt.Sprintf("rank-%d-step-%d", rank, step)}
	case rank > 0:
	case s.Layout == layoutOneDir:
		names = []string{"latest"}
	case s.Layout == layoutTrainer:
		names = []string{fmt.Sprintf("checkpoint-%d", step)}
	case s.Layout == layoutMegatron:
		names = []string{fmt.Sprintf("iter_%07d", step)}
	default:
		names = []string{fmt.Sprintf("step-%d", step)}
	}
	for i := range names {
		names[i] = path.Join(s.Parent, names[i])
	}
	return names
}

// fileOp is one operation of one rank. It runs once for each directory.
type fileOp func(d *clockedDir)

// barrierPhase holds each rank's operations between two barriers.
type barrierPhase [][]fileOp

// fileContent returns the content of a file of save n. PyTorch files are zip archives.
func fileContent(name string, n, attempt int) string {
	text := fmt.Sprintf("save %03d of attempt %d", n, attempt)
	if ext := path.Ext(name); ext == ".pt" || ext == ".pth" || ext == ".bin" {
		return "PK\x03\x04" + text + "PK\x05\x06" + strings.Repeat("\x00", 18)
	}
	return "\x00" + text
}

// fileWriteOps writes a file in place, in two steps.
func fileWriteOps(name, content string) []fileOp {
	return []fileOp{
		func(d *clockedDir) { d.beginFile(name, content[:len(content)/3]) },
		func(d *clockedDir) { d.finishFile(name, content[len(content)/3:]) },
	}
}

func renameOp(from, to string) fileOp { return func(d *clockedDir) { d.rename(from, to) } }

// dataPhases returns the operations that write the training state of save n.
func (s saverStyle) dataPhases(n, attempt int) []barrierPhase {
	shards, finish := make(barrierPhase, s.Ranks), make(barrierPhase, s.Ranks)
	top := s.entries(0, n)[0]
	write := func(name string) []fileOp { return fileWriteOps(name, fileContent(name, n, attempt)) }
	for rank := range s.Ranks {
		var ops []fileOp
		switch s.Layout {
		case layoutTrainer:
			rng := write(fmt.Sprintf("%s/rng_state_%d.pth", top, rank))
			if ops = rng; rank == 0 {
				ops = slices.Concat(write(top+"/model.safetensors"), write(top+"/optimizer.pt"), rng, fileWriteOps(top+"/trainer_state.json", s.trainerState(n)))
			}
		case layoutDCP, layoutOneDir:
			ops = write(fmt.Sprintf("%s/__%d_0.distcp", top, rank))
			finish[0] = append(write(top+"/.metadata.tmp"), renameOp(top+"/.metadata.tmp", top+"/.metadata"))
		case layoutMegatron:
			dir := fmt.Sprintf("%s/mp_rank_%02d", top, rank)
			ops = slices.Concat(write(dir+"/model.dat"), write(dir+"/optim.dat"))
		case layoutRenamed:
			temporary := path.Join(s.Parent, "tmp-"+path.Base(top))
			ops = write(fmt.Sprintf("%s/shard%d.pt", temporary, rank))
			finish[0] = []fileOp{renameOp(temporary, top)}
		case layoutAnnounced:
			name, temporary := s.entries(rank, n)[0], path.Join(s.Parent, fmt.Sprintf(".tmp-%d", rank))
			ops = slices.Concat(write(temporary+"/a.dat"), write(temporary+"/b.dat"))
			ops = append(ops, renameOp(temporary, name))
		default:
			for _, name := range s.entries(rank, n) {
				if temporary := name + ".tmp"; s.ByRename {
					ops = append(append(ops, fileWriteOps(temporary, fileContent(name, n, attempt))...), renameOp(temporary, name))
				} else {
					ops = append(ops, write(name)...)
				}
			}
		}
		shards[rank] = ops
	}
	if s.OutsideLink != "" && slices.Contains([]string{layoutTrainer, layoutDCP, layoutMegatron}, s.Layout) {
		shards[0] = slices.Insert(shards[0], 0, func(d *clockedDir) { d.link(s.OutsideLink, top+"/data") })
	}
	return []barrierPhase{shards, finish}
}

func (s saverStyle) trainerState(n int) string {
	if s.KeepsBest {
		n = 1
	}
	return fmt.Sprintf("{\n  \"best_model_checkpoint\": \"out/%s\",\n  \"epoch\": 1\n}\n", s.entries(0, n)[0])
}

// phaseAfterTrainingState returns the operations that follow the training state of save n.
func (s saverStyle) phaseAfterTrainingState(n int) barrierPhase {
	tail, top := make(barrierPhase, s.Ranks), s.entries(0, n)[0]
	for rank := range s.Ranks {
		if s.Layout == layoutAnnounced {
			tail[rank] = append(tail[rank], func(d *clockedDir) { d.announceCheckpoint(s.entries(rank, n)[0], int64(n*50)) })
		}
	}
	switch s.Pointer {
	case "file":
		tail[0] = append(tail[0], func(d *clockedDir) { d.writeWholeFile(path.Join(s.Parent, "latest"), path.Base(top)) })
	case "link":
		tail[0] = append(tail[0], func(d *clockedDir) { d.link(path.Base(top), path.Join(s.Parent, "last")) })
	}
	if s.SideFile {
		tail[0] = append(tail[0], func(d *clockedDir) { d.writeWholeFile("position.json", fmt.Sprintf(`{"save": %d}`, n)) })
	}
	return tail
}

// deletePhase returns the operations that rotate an old save away for save n.
func (s saverStyle) deletePhase(n int) barrierPhase {
	deletes, old := make(barrierPhase, s.Ranks), n-s.Rotation
	if s.Rotation == 0 || old < 1 || old == 1 && s.KeepsBest {
		return deletes
	}
	for rank := range s.Ranks {
		for _, name := range s.entries(rank, old) {
			deletes[rank] = append(deletes[rank], func(d *clockedDir) { d.remove(name) })
		}
	}
	return deletes
}

// clockedDir performs file operations and gives the files the times of a fake clock.
type clockedDir struct {
	t       testingT
	clock   *fakeClock
	dir     string
	open    map[string]*os.File
	notices []exec.CheckpointNotice
	// The script writes no links, so a link stands for the directory in memory to which it leads.
	followsLinks bool
}

// setModTime sets the time of a file that has changed.
func (d *clockedDir) setModTime(name string) {
	full := filepath.Join(d.dir, name)
	if d.followsLinks {
		full, _ = filepath.EvalSymlinks(full)
	}
	failOnError(d.t, setModificationTime(full, d.clock.now))
	d.clock.forgetRenameTime(filepath.Join(d.dir, name))
}

// withParents calls change, and creates and stamps the directories that get a new entry for name.
func (d *clockedDir) withParents(name string, change func(full string)) {
	var changed []string
	for dir := path.Dir(name); ; dir = path.Dir(dir) {
		changed = append(changed, dir)
		if _, err := os.Stat(filepath.Join(d.dir, dir)); err == nil || dir == "." {
			break
		}
	}
	failOnError(d.t, os.MkdirAll(filepath.Join(d.dir, path.Dir(name)), 0o755))
	change(filepath.Join(d.dir, name))
	for _, dir := range changed {
		d.setModTime(dir)
	}
}

func (d *clockedDir) beginFile(name, content string) {
	open := func(full string) {
		f, err := os.Create(full)
		failOnError(d.t, err)
		d.open[name] = f
	}
	if _, err := os.Stat(filepath.Join(d.dir, name)); err == nil {
		open(filepath.Join(d.dir, name))
	} else {
		d.withParents(name, open)
	}
	_, err := d.open[name].WriteString(content)
	failOnError(d.t, err)
	d.setModTime(name)
}

func (d *clockedDir) finishFile(name, content string) {
	_, err := d.open[name].WriteString(content)
	failOnError(d.t, err)
	failOnError(d.t, d.open[name].Close())
	delete(d.open, name)
	d.setModTime(name)
}

func (d *clockedDir) writeWholeFile(name, content string) {
	d.beginFile(name, content)
	d.finishFile(name, "")
}

func (d *clockedDir) appendLine(name string) {
	old, _ := os.ReadFile(filepath.Join(d.dir, name))
	d.writeWholeFile(name, string(old)+"a line\n")
}

func (d *clockedDir) rename(from, to string) {
	d.withParents(to, func(full string) { failOnError(d.t, os.Rename(filepath.Join(d.dir, from), full)) })
	d.clock.recordRenameTime(filepath.Join(d.dir, to))
}

func (d *clockedDir) link(target, name string) {
	d.withParents(name, func(full string) {
		failOnError(d.t, os.RemoveAll(full))
		failOnError(d.t, os.Symlink(target, full))
	})
	d.setModTime(name)
}

func (d *clockedDir) remove(name string) {
	d.withParents(name, func(full string) { failOnError(d.t, os.RemoveAll(full)) })
}

func (d *clockedDir) announceCheckpoint(name string, step int64) {
	d.notices = append(d.notices, exec.CheckpointNotice{Number: int64(len(d.notices) + 1), Step: step, Path: "out/" + name, TimeNS: d.clock.now.UnixNano()})
}

// closeOpenFiles closes the files that the rank was writing.
func (d *clockedDir) closeOpenFiles() {
	for name, f := range d.open {
		f.Close()
		delete(d.open, name)
	}
}

// readTree returns the content of each file and the target of each link below dir, without logs.
func readTree(t testingT, dir string) map[string]string {
	files := map[string]string{}
	failOnError(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil && name == ".":
			return nil
		case err != nil || entry.IsDir() || path.Ext(name) == ".log":
			return err
		case entry.Type() == fs.ModeSymlink:
			files[name], err = os.Readlink(filepath.Join(dir, name))
			return err
		}
		content, err := os.ReadFile(filepath.Join(dir, name))
		files[name] = string(content)
		return err
	}))
	return files
}

// fileOpDuration is the time that one file operation takes.
const fileOpDuration = 5 * time.Millisecond
