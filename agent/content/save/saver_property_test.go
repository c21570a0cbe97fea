package save

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// These constants name the ways in which a training script signals that a save is finished.
const (
	finishedByRename      = "rename"
	finishedByMarker      = "marker"
	finishedByLogLine     = "line"
	finishedByLayout      = "layout" // the files of Accelerate's save_state
	finishedWithoutSignal = "no signal"
)

// saveStyle describes how a simulated training script writes its checkpoints.
type saveStyle struct {
	signal   string
	isDir    bool
	numbered bool
}

// finishedSave is a save that the script completed.
type finishedSave struct {
	step  int64
	files map[string]string // content by path within the entry
}

// savingScript simulates a training script that writes checkpoints for a real saver and store. The
// test calls the saver between the script's file operations, so no goroutine is involved.
type savingScript struct {
	t          *rapid.T
	style      saveStyle
	manager    *content.Manager
	assignment *pb.Assignment
	saver      *Saver
	dir        string
	elapsed    time.Duration // how far the saver's clock is ahead during a scan

	notices  []exec.CheckpointNotice
	finished []finishedSave
	reports  []*pb.Checkpoint // stored checkpoints
	rejected int
	open     *os.File
	killIn   int // number of file operations until the script is killed
}

type scriptKilled struct{}

// waitForFileClockTick returns when the clock for file timestamps has passed the current time.
func waitForFileClockTick() {
	now := time.Now().UnixNano()
	for coarse := (unix.Timespec{}); coarse.Nano() <= now; {
		_ = unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &coarse)
	}
}

func (s *savingScript) startSaver() {
	s.saver = Open(s.t.Context(), s.manager, s.assignment)
}

// scanAfterPause runs the saver as if the script had paused for the given time.
func (s *savingScript) scanAfterPause(pause time.Duration, ended bool) {
	s.elapsed = pause
	s.saver.Scan(s.notices, ended)
}

// injectRandomEvent runs after each file operation and draws a random event. The script may be
// killed or pause, and the agent may scan or restart.
func (s *savingScript) injectRandomEvent() {
	if s.killIn--; s.killIn == 0 {
		panic(scriptKilled{})
	}
	switch rapid.IntRange(0, 7).Draw(s.t, "event") {
	case 0, 1:
		s.scanAfterPause(0, false)
	case 2, 3:
		s.scanAfterPause(time.Hour, false)
	case 4:
		s.saver.Close()
		s.startSaver()
	}
}

// writeFile writes a file in two parts.
func (s *savingScript) writeFile(path, content string) {
	var err error
	s.open, err = os.Create(path)
	failOnError(s.t, err)
	s.injectRandomEvent()
	_, err = s.open.WriteString(content[:len(content)/3])
	failOnError(s.t, err)
	s.injectRandomEvent()
	_, err = s.open.WriteString(content[len(content)/3:])
	failOnError(s.t, err)
	failOnError(s.t, s.open.Close())
}

// writeSave writes the n-th save of the script.
func (s *savingScript) writeSave(n int, step int64) {
	name := "last"
	if s.style.numbered {
		name = fmt.Sprintf("step-%d", step)
	}
	order := []string{""}
	switch {
	case s.style.signal == finishedByLayout:
		order = []string{"model.safetensors", "optimizer.bin", "random_states_0.pkl"}
	case s.style.isDir:
		order = []string{"a.dat", "b.dat"}
	default:
		name += ".pt"
	}
	target := filepath.Join(s.dir, name)
	written := target
	if s.style.signal == finishedByRename {
		written = filepath.Join(s.dir, ".new")
	}
	if s.style.isDir {
		failOnError(s.t, os.MkdirAll(written, 0o755))
	}
	save := finishedSave{step: step, files: map[string]string{}}
	for i, file := range order {
		if i > 0 {
			s.injectRandomEvent()
		}
		// Accelerate's files are zip archives, so truncation is detectable.
		content := strings.Repeat(fmt.Sprintf("%s of save %d\n", file, n), 20)
		if s.style.signal == finishedByLayout {
			content = "PK\x03\x04" + content + "PK\x05\x06" + strings.Repeat("\x00", 18)
		}
		save.files[file] = content
		s.writeFile(filepath.Join(written, file), content)
		if s.style.signal == finishedByLayout {
			waitForFileClockTick()
		}
	}
	s.finished = append(s.finished, save)
	s.injectRandomEvent()
	switch s.style.signal {
	case finishedByRename:
		if s.style.isDir {
			failOnError(s.t, os.RemoveAll(target))
		}
		waitForFileClockTick() // a restarted agent infers the rename from the timestamps
		failOnError(s.t, os.Rename(written, target))
		if s.saver.watcher != nil {
			s.saver.watcher.Renames()
		}
	case finishedByMarker:
		failOnError(s.t, os.WriteFile(filepath.Join(target, ".done"), nil, 0o644))
	case finishedByLogLine:
		s.notices = append(s.notices, exec.CheckpointNotice{Number: int64(n), Step: step, Path: "out/" + name, TimeNS: time.Now().UnixNano()})
	}
	waitForFileClockTick()
	s.injectRandomEvent()
}

// writeAuxiliaryFile writes a file that scripts commonly keep next to their checkpoints.
func (s *savingScript) writeAuxiliaryFile(step int64) {
	name := rapid.SampledFrom([]string{"best.pt", "metrics.json", fmt.Sprintf("sample_%d.png", step+1)}).Draw(s.t, "by-product")
	failOnError(s.t, os.WriteFile(filepath.Join(s.dir, ".other"), []byte("by-product"), 0o644))
	failOnError(s.t, os.Rename(filepath.Join(s.dir, ".other"), filepath.Join(s.dir, name)))
	s.injectRandomEvent()
}

// runUntilKilled performs the saves, and reports whether the script was killed first.
func (s *savingScript) runUntilKilled() (wasKilled bool) {
	defer func() {
		if r := recover(); r == (scriptKilled{}) {
			wasKilled = true
			if s.open != nil {
				s.open.Close()
			}
		} else if r != nil {
			panic(r)
		}
	}()
	step := int64(100)
	for n := range rapid.IntRange(1, 4).Draw(s.t, "saves") {
		// A directory without any signal cannot be overwritten safely: DESIGN.md states the limit.
		if mayRepeat := !s.style.isDir || s.style.signal != finishedWithoutSignal; n > 0 && !(mayRepeat && rapid.Bool().Draw(s.t, "same step")) {
			step += 100
		}
		if rapid.IntRange(0, 3).Draw(s.t, "has by-product") == 0 {
			s.writeAuxiliaryFile(step)
		}
		s.writeSave(n+1, step)
		if rapid.Bool().Draw(s.t, "trains on") {
			s.scanAfterPause(time.Hour, false)
			s.checkNewestSaveIsStored(len(s.finished) - 1)
		}
	}
	return false
}

// stagedFiles returns the files that a rank would receive for a checkpoint.
func (s *savingScript) stagedFiles(c *pb.Checkpoint) map[string]string {
	dest, err := os.MkdirTemp(s.manager.Site().TasksDir, "resume")
	failOnError(s.t, err)
	digest := checkpoint.Digest(c.ManifestSha256)
	top, err := dirtree.Stage(s.t.Context(), s.manager.Store.Store, digest, filepath.Join(dest, "to"), stageOptions)
	failOnError(s.t, err)
	files := map[string]string{}
	failOnError(s.t, filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		files[strings.TrimPrefix(strings.TrimPrefix(path, top), "/")] = string(content)
		return err
	}))
	return files
}

// saveIndex returns the index of the finished save that a checkpoint contains, or -1 for a
// by-product. It fails the test for any other content, and for a wrong step.
func (s *savingScript) saveIndex(c *pb.Checkpoint) int {
	files := s.stagedFiles(c)
	if files[""] == "by-product" && c.FallbackLevel > checkpoint.LevelLatest {
		return -1
	}
	i := slices.IndexFunc(s.finished, func(save finishedSave) bool { return maps.Equal(save.files, files) })
	if i < 0 && s.isTornFirstSave(c) {
		return -1
	}
	if i < 0 {
		s.t.Fatalf("the checkpoint of step %d (%s) has the files %q, want those of one finished save", c.Step, c.Name, files)
	}
	if c.FallbackLevel == checkpoint.LevelNumbered && c.Step != s.finished[i].step {
		s.t.Fatalf("the save of step %d is stored as step %d, want the same step", s.finished[i].step, c.Step)
	}
	return i
}

// isTornFirstSave reports whether a checkpoint is a save that the kill may have cut short, and that replaces no checkpoint.
func (s *savingScript) isTornFirstSave(c *pb.Checkpoint) bool {
	mayBeTorn := !s.style.isDir || !s.style.numbered && s.style.signal != finishedByLayout
	return s.killIn == 0 && mayBeTorn && s.style.signal != finishedByRename && len(s.reports) == 1 && s.reports[0] == c
}

// resumedSaveIndex checks every stored checkpoint, and returns the index of the save that the servers
// would resume from, or -1.
func (s *savingScript) resumedSaveIndex() (index int) {
	var best *pb.Checkpoint
	index, newest := -1, -1
	for _, c := range s.reports {
		i := s.saveIndex(c)
		newest = max(newest, i)
		key := func(c *pb.Checkpoint) []int64 { return []int64{-int64(c.FallbackLevel), c.Step, int64(c.Revision)} }
		if best == nil || slices.Compare(key(c), key(best)) > 0 {
			best, index = c, i
		}
	}
	if index != newest {
		s.t.Fatalf("the job would resume from save %d, although save %d is stored", index+1, newest+1)
	}
	return index
}

// checkNewestSaveIsStored checks that a finished save is stored, unless the saver cannot know that
// the save is finished and has reported that.
func (s *savingScript) checkNewestSaveIsStored(want int) {
	isFirstSilentDir := s.style.isDir && s.style.signal == finishedWithoutSignal && want == 0
	if got := s.resumedSaveIndex(); got != want && !(isFirstSilentDir && s.rejected > 0) {
		s.t.Fatalf("the job would resume from save %d, want save %d", got+1, want+1)
	}
}

// TestStoredCheckpointNeverMixesFilesOfDifferentSaves draws how a script saves, where it pauses and where it is killed.
// Every stored checkpoint must be exactly one finished save of the step under which it is stored, and
// the job must resume from the newest stored save. Only a job without a checkpoint can get a torn save.
func TestStoredCheckpointNeverMixesFilesOfDifferentSaves(t *testing.T) {
	base := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(base, "")
		failOnError(t, err)
		s := &savingScript{t: t, dir: filepath.Join(dir, "work", "out"), killIn: rapid.IntRange(1, 40).Draw(t, "killed after")}
		s.style.signal = rapid.SampledFrom([]string{finishedByRename, finishedByMarker, finishedByLogLine, finishedByLayout, finishedWithoutSignal}).Draw(t, "signal")
		s.style.isDir = s.style.signal == finishedByMarker || s.style.signal == finishedByLayout || rapid.Bool().Draw(t, "directory")
		s.style.numbered = s.style.isDir && s.style.signal == finishedWithoutSignal || rapid.Bool().Draw(t, "numbered")
		now := func() time.Time { return time.Now().Add(s.elapsed) }
		s.manager, err = content.NewManager(content.ManagerOptions{Dir: filepath.Join(dir, "store"), Site: taskenv.Site{TasksDir: dir}, Log: discardLogger, Now: now, Report: func(r *pb.CheckpointReport) {
			if r.Checkpoint.Fault != "" {
				s.rejected++
			} else {
				s.reports = append(s.reports, r.Checkpoint)
			}
		}})
		failOnError(t, err)
		s.manager.Store.Reserve = 0
		s.assignment = &pb.Assignment{Task: &pb.Task{Id: "j-1.e1.r0", JobId: "j-1", Epoch: 1}, Role: &pb.RoleSpec{Workdir: filepath.Dir(s.dir)},
			Checkpoint: &pb.CheckpointSpec{Path: "out"}}
		failOnError(t, os.MkdirAll(s.dir, 0o755))
		failOnError(t, os.MkdirAll(exec.HomeDir(s.manager.Site().TaskDir("j-1.e1.r0")), 0o755))
		s.startSaver()
		defer func() { s.saver.Close() }()

		exit := exec.Exit{State: exec.Succeeded}
		wasKilled := s.runUntilKilled()
		if wasKilled {
			exit = exec.Exit{State: exec.Failed, Code: 137, Signal: 9}
		}
		exit.EndedMS = time.Now().Add(rapid.SampledFrom([]time.Duration{0, time.Hour}).Draw(t, "pause before the end")).UnixMilli()
		failOnError(t, exec.WriteExit(s.manager.Site().TaskDir("j-1.e1.r0"), exit))
		s.scanAfterPause(2*time.Hour, true)
		if s.resumedSaveIndex(); !wasKilled {
			s.checkNewestSaveIsStored(len(s.finished) - 1)
		}
	})
}

var stageOptions = dirtree.StageOptions{UID: -1, GID: -1, Access: chunk.ReadOnly}
