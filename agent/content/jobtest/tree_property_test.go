package jobtest

import (
	"fmt"
	"io"
	"maps"
	"os"
	osexec "os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/savetree"
)

// maxPausesInSave keeps a save within the time for which the agent waits for its other files. The reference
// states that time in the row "Changes after the last finished save".
const maxPausesInSave = 30 * time.Second

// oracleSave is what the shared directory held during one save.
type oracleSave struct {
	whole map[string]string // after the last file of the training state
	ended map[string]string // after the pointer, the side file and the rotation; nil until then
}

// oracleRun runs a generated script on a cluster and on the oracle.
type oracleRun struct {
	*treeCluster
	t      *rapid.T
	style  saverStyle
	keep   int
	oracle *clockedDir
	saves  map[int]*oracleSave // by number, from 1

	attempt  int
	settled  int // the latest save that the cluster must have, because the script trained on after it
	killIn   int // operations until the script is killed; 0 means never
	pausable time.Duration
}

// scanAllCheckpointDirs lets the agents scan in a random order. A rank may need two scans to learn of the leading rank.
func (r *oracleRun) scanAllCheckpointDirs() {
	order := rapid.Permutation(r.tasks).Draw(r.t, "scan order")
	for _, task := range append(order, order...) {
		task.scanCheckpointDir(false)
	}
}

// injectRandomEvent draws what happens after an operation. The script may pause, and an agent may
// scan or restart.
func (r *oracleRun) injectRandomEvent() {
	r.clock.now = r.clock.now.Add(fileOpDuration)
	if r.killIn--; r.killIn == 0 {
		panic(scriptKilled{})
	}
	switch event := rapid.IntRange(0, 11).Draw(r.t, "event"); event {
	case 8, 9:
		pause := min(rapid.SampledFrom([]time.Duration{0, time.Second, 4 * time.Second, 15 * time.Second}).Draw(r.t, "pause"), r.pausable)
		r.pausable -= pause
		r.tasks[rapid.IntRange(0, len(r.tasks)-1).Draw(r.t, "scanning rank")].scanCheckpointDir(false)
		r.clock.now = r.clock.now.Add(pause)
		r.scanAllCheckpointDirs()
	case 10:
		r.tasks[rapid.IntRange(0, len(r.tasks)-1).Draw(r.t, "scanning rank")].scanCheckpointDir(false)
	case 11:
		task := r.tasks[rapid.IntRange(0, len(r.tasks)-1).Draw(r.t, "restarting rank")]
		task.restartAgent(r.t)
	}
}

// interleaveRankOperations interleaves the ranks' operations at random.
func (r *oracleRun) interleaveRankOperations(p barrierPhase, afterLast func()) {
	for {
		var busy []int
		left := 0
		for rank, ops := range p {
			if left += len(ops); len(ops) > 0 {
				busy = append(busy, rank)
			}
		}
		if left == 0 {
			return
		}
		rank := rapid.SampledFrom(busy).Draw(r.t, "rank")
		p[rank][0](r.tasks[rank].files)
		p[rank][0](r.oracle)
		if p[rank] = p[rank][1:]; afterLast != nil {
			afterLast()
		}
		r.injectRandomEvent()
	}
}

// writeSave writes save n.
func (r *oracleRun) writeSave(n int) {
	// Until a job has saved once, the agents cannot know which files and ranks belong to a save. The first
	// save is therefore quick, and a save of several entries is not killed. See the reference's row "An
	// unfinished or partial save".
	r.pausable = maxPausesInSave
	killIn := r.killIn
	isFirst := r.settled == 0
	if isFirst {
		r.pausable = time.Second
		r.killIn = 0
		sharesDirOfEntries := r.style.Layout == layoutAnnounced && r.style.Ranks > 1 && r.workdir != ""
		if r.style.Layout != layoutFlat && r.style.Layout != layoutLast && !sharesDirOfEntries {
			r.killIn = killIn
		}
	}
	if notes := r.style.Notes; notes != "" && n == 1 {
		r.tasks[0].files.writeWholeFile(notes, oddSideFiles[notes])
		r.oracle.writeWholeFile(notes, oddSideFiles[notes])
		r.clock.now = r.clock.now.Add(fileOpDuration)
	}
	if r.style.DeleteFirst {
		r.interleaveRankOperations(r.style.deletePhase(n), nil)
	}
	save := &oracleSave{}
	phases := r.style.dataPhases(n, r.attempt)
	left := 0
	for _, p := range phases {
		for _, ops := range p {
			left += len(ops)
		}
	}
	for _, p := range phases {
		r.interleaveRankOperations(p, func() {
			if left--; left == 0 {
				save.whole = readTree(r.t, r.oracle.dir)
				r.saves[n] = save
			}
		})
	}
	r.interleaveRankOperations(r.style.phaseAfterTrainingState(n), nil)
	if !r.style.DeleteFirst {
		r.interleaveRankOperations(r.style.deletePhase(n), nil)
	}
	save.ended = readTree(r.t, r.oracle.dir)
	if isFirst && r.killIn <= 0 {
		r.killIn = killIn
	}
}

// advanceToNextSave lets time pass between two saves.
func (r *oracleRun) advanceToNextSave(n int) {
	if r.style.Log {
		r.tasks[0].files.appendLine("train.log")
	}
	pauses := []time.Duration{time.Second, 4 * time.Second, 10 * time.Second, time.Minute, time.Minute}
	if r.settled > 0 && r.style.isNumbered() && rapid.IntRange(0, 3).Draw(r.t, "saves again at once") == 0 {
		pauses = nil
	}
	for _, pause := range pauses {
		r.clock.now = r.clock.now.Add(pause)
		r.scanAllCheckpointDirs()
	}
	if pauses != nil {
		r.settled = n
	}
}

// runAttempt saves from number first on, and reports whether the script was killed.
func (r *oracleRun) runAttempt(first, count int) (wasKilled bool) {
	defer func() {
		if p := recover(); p == (scriptKilled{}) {
			wasKilled = true
		} else if p != nil {
			panic(p)
		}
	}()
	for n := first; n < first+count; n++ {
		r.writeSave(n)
		r.advanceToNextSave(n)
	}
	return false
}

// entryFiles returns the files of save n among files.
func (r *oracleRun) entryFiles(files map[string]string, n int) map[string]string {
	own := map[string]string{}
	for rank := range r.style.Ranks {
		for _, entry := range r.style.entries(rank, n) {
			for name, content := range files {
				if savetree.IsWithin(name, entry) {
					own[name] = content
				}
			}
		}
	}
	return own
}

// describeMismatch returns why got is not the shared directory at the end of save n, or "". final
// is the shared directory at the end of the attempt.
func (r *oracleRun) describeMismatch(got map[string]string, n int, final map[string]string) string {
	save, rest := r.saves[n], maps.Clone(got)
	for k := n; k >= 1 && (k == n || r.style.isNumbered()); k-- {
		have, want := r.entryFiles(got, k), r.entryFiles(r.saves[k].whole, k)
		maps.DeleteFunc(rest, func(name, _ string) bool { _, own := have[name]; return own })
		isDeleted := !maps.Equal(r.entryFiles(final, k), want)
		isRetained := k > n-r.keep || k == 1 && r.style.KeepsBest
		// If another rank finishes first, it leads for a moment, and rank 0 keeps what that rank has. A shared
		// directory keeps all saves, so only a missing save is a difference; see the row "Older saves".
		mayStay := isRetained || k == n-r.keep && r.style.Ranks > 1 || r.workdir != ""
		switch {
		case maps.Equal(have, want) && n == r.settled && len(r.entryFiles(save.ended, k)) == 0:
			return fmt.Sprintf("save %d is there, although the script has deleted it", k)
		case maps.Equal(have, want) && n == r.settled && r.style.Rotation == 0 && !mayStay:
			return fmt.Sprintf("save %d is there, although the job keeps only %d", k, r.keep)
		case maps.Equal(have, want), k < n && isDeleted, k < n && len(have) == 0 && !isRetained:
		default:
			return fmt.Sprintf("save %d has the files %q, want %q", k, summarizeFiles(have), summarizeFiles(want))
		}
	}
	// Only the pointer and the side files are left. They may still be those of an earlier save, unless the
	// script has trained on; see the row "Changes after the last finished save".
	candidates := []map[string]string{save.ended}
	if save.ended == nil {
		candidates = append(candidates, final)
	}
	for k := n; k >= r.settled && n > r.settled; k-- {
		if r.saves[k] != nil {
			candidates = append(candidates, r.saves[k].whole, r.saves[k].ended)
		}
	}
	for name, content := range rest {
		if !slices.ContainsFunc(candidates, func(files map[string]string) bool { return files[name] == content }) {
			return fmt.Sprintf("%s is %q, which it was not at that save", name, content)
		}
	}
	for name := range save.ended {
		isSideFile := name == "position.json" || filepath.Dir(name) == filepath.Clean(r.style.Parent) && r.style.isNumbered() && slices.Contains([]string{"last", "latest"}, filepath.Base(name))
		if _, found := got[name]; (isSideFile || name == r.style.Notes) && !found && r.settled > 0 {
			return name + " is missing"
		}
	}
	return ""
}

// summarizeFiles lists files with the saves that wrote them.
func summarizeFiles(files map[string]string) (list []string) {
	for _, name := range slices.Sorted(maps.Keys(files)) {
		list = append(list, name+":"+strings.Trim(files[name], "PK\x00\x03\x04\x05\x06"))
	}
	return list
}

// checkRestoredFilesMatchOracle compares each task's directory with the oracle, and returns the number of the restored save.
func (r *oracleRun) checkRestoredFilesMatchOracle(final map[string]string) (restored int) {
	got := readTree(r.t, r.tasks[0].files.dir)
	for rank, task := range r.tasks {
		if own := readTree(r.t, task.files.dir); !maps.Equal(own, got) {
			r.t.Fatalf("rank %d has the files %q, want the same as rank 0: %q", rank, summarizeFiles(own), summarizeFiles(got))
		}
		if resume := task.getenv("LLMOS_RESUME"); resume != "" {
			_, err := os.Stat(resume)
			failOnError(r.t, err)
		}
	}
	if r.tasks[0].assignment.Resume == nil && r.settled == 0 {
		return 0
	}
	var reasons []string
	for _, n := range slices.Backward(slices.Sorted(maps.Keys(r.saves))) {
		if n < r.settled {
			break
		}
		reason := r.describeMismatch(got, n, final)
		if step := r.tasks[0].getenv("LLMOS_RESUME_STEP"); reason == "" && r.style.isNumbered() && step != fmt.Sprint(n*50) {
			reason = "LLMOS_RESUME_STEP is " + step
		}
		if reason == "" {
			return n
		}
		reasons = append(reasons, fmt.Sprintf("not save %d: %s\n", n, reason))
	}
	r.t.Fatalf("the restored directory has %q, want save %d or a later one\n%s\n%s", slices.Sorted(maps.Keys(got)), r.settled, reasons, r.describeSteps())
	return 0
}

// useRestoredFiles maps, archives and renames a rank's restored files, as a script could on a shared file
// system. Listing and deleting are part of every run.
func (r *oracleRun) useRestoredFiles() {
	task := rapid.SampledFrom(r.tasks).Draw(r.t, "rank that uses its files")
	want := readTree(r.t, task.files.dir)
	var got map[string]string
	switch operation := rapid.SampledFrom([]string{"map", "cp", "tar", "rename"}).Draw(r.t, "operation"); operation {
	case "map":
		got = maps.Clone(want)
		for name := range want {
			if data, isMapped := mapFile(r.t, filepath.Join(task.files.dir, name)); isMapped {
				got[name] = data
			}
		}
	case "rename":
		resume := task.dirs().ResumeDir()
		entries, _ := os.ReadDir(resume)
		want = readTree(r.t, resume)
		for _, e := range entries {
			failOnError(r.t, os.MkdirAll(filepath.Join(resume, "moved"), 0o755))
			failOnError(r.t, os.Rename(filepath.Join(resume, e.Name()), filepath.Join(resume, "moved", e.Name())))
		}
		got = readTree(r.t, filepath.Join(resume, "moved"))
	default:
		to, err := os.MkdirTemp(r.dir, "")
		failOnError(r.t, err)
		script := map[string]string{"cp": `cp -r "$1"/. "$2"`, "tar": `tar -C "$1" --sparse -c . | tar -C "$2" -x`}[operation]
		if out, err := osexec.Command("sh", "-c", script, "sh", task.files.dir, to).CombinedOutput(); err != nil {
			r.t.Fatalf("%s failed: %v: %s", operation, err, out)
		}
		got = readTree(r.t, to)
	}
	if !maps.Equal(got, want) {
		r.t.Fatalf("the operation gave the files %q, want %q", summarizeFiles(got), summarizeFiles(want))
	}
}

// mapFile reads a regular file through a mapping. The kernel copies the data, because a page fault in this
// process could stop the goroutine that serves the fault.
func mapFile(t *rapid.T, name string) (data string, isMapped bool) {
	info, err := os.Lstat(name)
	if err != nil || !info.Mode().IsRegular() || info.Size() == 0 {
		return "", false
	}
	f, err := os.Open(name)
	failOnError(t, err)
	defer f.Close()
	mapping, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED)
	failOnError(t, err)
	defer unix.Munmap(mapping)
	reader, writer, err := os.Pipe()
	failOnError(t, err)
	defer reader.Close()
	_, err = unix.Write(int(writer.Fd()), mapping)
	failOnError(t, err)
	writer.Close()
	copied, err := io.ReadAll(reader)
	failOnError(t, err)
	return string(copied), true
}

// resetOracle makes the shared directory equal to the restored one, as the start of the next attempt.
func (r *oracleRun) resetOracle(restored int) {
	r.oracle.closeOpenFiles()
	failOnError(r.t, os.RemoveAll(r.oracle.dir))
	failOnError(r.t, os.CopyFS(r.oracle.dir, os.DirFS(r.tasks[0].files.dir)))
	maps.DeleteFunc(r.saves, func(n int, _ *oracleSave) bool { return n > restored })
	if r.settled = restored; restored > 0 {
		r.saves[restored].ended = readTree(r.t, r.oracle.dir)
	}
}

// TestRestoredDirectoryEqualsSharedDirectory draws a script, runs it for two attempts, and kills it at any
// point. After each attempt, every rank must find what a shared directory held at the end of one save,
// and that save must be at least the last one after which the script trained on. A new job with another
// number of ranks must then find the same.
func TestRestoredDirectoryEqualsSharedDirectory(t *testing.T) {
	base := fastTempDir(t)
	canMount := canMountOnDemand(base)
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(base, "")
		failOnError(t, err)
		defer os.RemoveAll(dir)
		r := &oracleRun{treeCluster: newTreeCluster(t, dir), t: t, style: drawSaverStyle(t), keep: rapid.IntRange(1, 3).Draw(t, "keep"), saves: map[int]*oracleSave{}}
		r.onDemand = rapid.Bool().Draw(t, "on demand") && canMount
		defer r.close()
		r.oracle = &clockedDir{t: t, clock: r.clock, dir: filepath.Join(dir, "oracle"), open: map[string]*os.File{}}
		defer r.oracle.closeOpenFiles()
		if rapid.IntRange(0, 3).Draw(t, "shared workdir") == 0 {
			r.workdir = filepath.Join(dir, "workdir")
			failOnError(t, os.Mkdir(r.workdir, 0o755))
		}
		spec := &pb.CheckpointSpec{Path: "out", Keep: int32(r.keep)}
		r.submitJob(r.style.Ranks, spec, nil)
		r.startAttempt()
		restored := 0
		for r.attempt = 1; r.attempt <= 2; r.attempt++ {
			r.killIn = rapid.IntRange(1, 40*r.style.Ranks).Draw(t, "killed after")
			var lost []int
			if r.runAttempt(restored+1, rapid.IntRange(1, 5).Draw(t, "saves")) && r.settled > 0 {
				lost = rapid.SliceOfN(rapid.IntRange(0, r.style.Ranks-1), 0, 1).Draw(t, "lost rank")
			}
			r.endAttempt(exec.Exit{State: exec.Failed, Code: 137, Signal: 9}, lost...)
			final := readTree(t, r.oracle.dir)
			if r.attempt == 2 && r.settled > 0 {
				r.submitJob(rapid.IntRange(1, 4).Draw(t, "ranks of the new job"), spec, &pb.ResumeSpec{Job: r.job})
			}
			r.startAttempt()
			if restored = r.checkRestoredFilesMatchOracle(final); restored == 0 && r.workdir != "" {
				return // without a recovery point, the directory keeps what the killed attempt wrote
			}
			r.useRestoredFiles()
			r.resetOracle(restored)
		}
	})
}

// fastTempDir returns a temporary directory, in memory if possible, because the stores sync every file.
func fastTempDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "llmos-test-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}
