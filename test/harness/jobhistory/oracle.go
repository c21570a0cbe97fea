package jobhistory

import (
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// The rows of the reference's table for which the comparison makes an exception.
const (
	differenceLaterChanges = "Changes after the last finished save"
	differenceUnfinished   = "An unfinished or partial save"
	differenceRetention    = "Older saves"
	differenceOtherRanks   = "The new files of other ranks"
	differenceLateSave     = "A save by one rank after another rank has stopped"
	differenceLostHost     = "Files in memory on a lost host"
	differenceForeign      = "Files that the directory had before the attempt"
)

// Differences lists the rows of the reference's table for which the comparison makes an exception.
var Differences = []string{
	differenceLaterChanges, differenceUnfinished, differenceRetention, differenceOtherRanks, differenceLateSave, differenceLostHost,
	differenceForeign,
}

// oracle performs a job's operations on one shared directory, and says what a cluster may return.
type oracle struct {
	job   Job
	dir   string
	files Files // the content of dir

	// The versions that each path of the checkpoint directory has had since the last finished save. The
	// next attempt finds one of them; see differenceLaterChanges.
	allowed map[string][]File
	due     map[string]bool     // the changed paths that the cluster stores without a further save
	partial map[string]bool     // the paths that no step may include; see differenceUnfinished
	renames map[string][]string // the old names of each path that was renamed since the last finished save
	// The paths of a partial first save, which stays in a shared directory.
	leftovers map[string]bool
	foreign   map[string]bool  // the paths that an attempt found outside its step; see differenceForeign
	steps     map[string][]int // all steps of each series
	writers   map[string]int   // the rank that wrote each path in this attempt

	unsaved []writtenFile // the files of the job's earlier attempts that only a download can return
}

type writtenFile struct {
	rank  int
	path  string
	label string
}

func newOracle(job Job, dir string) *oracle {
	o := &oracle{job: job, dir: dir, files: Files{}, steps: map[string][]int{}}
	o.forgetChanges()
	o.writers = map[string]int{}
	o.partial = map[string]bool{}
	o.foreign = map[string]bool{}
	return o
}

func isInCheckpointDir(name string) bool { return strings.HasPrefix(name, CheckpointDir+"/") }

func isTemporary(name string) bool {
	return strings.Contains(name, "/.") || strings.HasSuffix(name, ".tmp")
}

var numberedRE = regexp.MustCompile(`^` + CheckpointDir + `/([a-z-]+)-([0-9]+)`)

// A renamed file of the layout Flat forms its own series, which the retention rule keeps.
var renamedFileRE = regexp.MustCompile(`^` + CheckpointDir + `/[^/]+-rank-[0-9]+(-[a-z]{2})+\.dat$`)

// saveOf returns the series and the step of the numbered save that contains a path, or "".
func saveOf(name string) (series string, step int) {
	m := numberedRE.FindStringSubmatch(name)
	if m == nil || isTemporary(name) {
		return "", 0
	}
	step, _ = strconv.Atoi(m[2])
	return m[1], step
}

// apply performs an operation of a rank, and returns the paths that it has changed.
func (o *oracle) apply(rank int, op Op) (changed []string, err error) {
	if err := op.Apply(o.dir, 0); err != nil {
		return nil, err
	}
	view, err := ReadView(o.dir)
	if err != nil {
		return nil, err
	}
	for _, name := range unionOfPaths(o.files, view.Files) {
		now := view.Files[name]
		if now == o.files[name] {
			continue
		}
		changed = append(changed, name)
		if isInCheckpointDir(name) && !isTemporary(name) {
			o.allowed[name] = append(o.versions(name), now)
		}
		if series, step := saveOf(name); series != "" && !slices.Contains(o.steps[series], step) {
			o.steps[series] = append(o.steps[series], step)
		}
		if now.Label != "" && op.Kind != Chmod {
			o.noteWriter(rank, op, name)
		}
	}
	o.files = view.Files
	return changed, nil
}

func (o *oracle) noteWriter(rank int, op Op, name string) {
	o.writers[name] = rank
	if op.Kind != Rename {
		return
	}
	from := op.Path + strings.TrimPrefix(name, op.To)
	if isInCheckpointDir(name) && !isTemporary(from) {
		o.renames[name] = append(slices.Clip(o.renames[from]), from)
	}
}

func unionOfPaths[A, B any](a map[string]A, b map[string]B) []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(names)
	return slices.Compact(names)
}

func (o *oracle) versions(name string) []File {
	if versions, found := o.allowed[name]; found {
		return versions
	}
	return []File{{}}
}

// require makes the current version of the given paths the only one that the cluster may return.
func (o *oracle) require(names []string) {
	for _, name := range names {
		if isInCheckpointDir(name) && !isTemporary(name) && !o.partial[name] {
			o.allowed[name] = []File{o.files[name]}
		}
		delete(o.due, name)
	}
}

// requireAll records that a save has finished.
func (o *oracle) requireAll() { o.require(unionOfPaths(o.files, o.allowed)) }

// forbid records that the given paths belong to a save that some ranks lack.
func (o *oracle) forbid(names []string) {
	for _, name := range names {
		o.partial[name] = true
		delete(o.allowed, name)
	}
}

func (o *oracle) forgetChanges() {
	o.allowed = map[string][]File{}
	o.due = map[string]bool{}
	o.renames = map[string][]string{}
}

// checkTree compares a restored or downloaded checkpoint directory with the shared directory.
func (o *oracle) checkTree(got Files, isDownload bool) error {
	hasNoStep := len(o.allowed) == 0 && !isDownload
	for _, name := range unionOfPaths(got, o.allowed) {
		staysInPlace := o.job.Workdir == Shared && (isTemporary(name) || o.partial[name] && (hasNoStep || o.leftovers[name]))
		isForeign := o.foreign[name] && got[name].Label == ""
		if !isInCheckpointDir(name) || staysInPlace || isForeign || o.isPastRetention(name, got) {
			continue
		}
		if want := o.versions(name); !slices.Contains(want, got[name]) {
			return fmt.Errorf("%s is %v, want one of %v", name, got[name], want)
		}
		exists := func(name string) bool { return got[name].Label != "" || o.isPastRetention(name, got) }
		from := o.renames[name]
		if len(from) > 0 && o.files[name].Label != "" && !exists(name) && !slices.ContainsFunc(from, exists) {
			return fmt.Errorf("%s and its old names %q are all missing", name, from)
		}
	}
	return nil
}

// isPastRetention reports whether got lacks the whole save of a path, and may do so; see
// differenceRetention.
func (o *oracle) isPastRetention(name string, got Files) bool {
	series, step := saveOf(name)
	if series == "" {
		return false
	}
	for other := range got {
		if otherSeries, otherStep := saveOf(other); otherSeries == series && otherStep == step && !renamedFileRE.MatchString(other) {
			return false
		}
	}
	keep := o.job.Keep
	if o.job.Memory {
		keep = 1
	}
	later := 0
	for _, other := range o.steps[series] {
		if other > step {
			later++
		}
	}
	return later >= keep
}

// checkView compares what a rank finds at the start of an attempt with the shared directory.
func (o *oracle) checkView(view View) error {
	if err := o.checkTree(view.Files, false); err != nil {
		return err
	}
	for _, name := range unionOfPaths(view.Files, o.files) {
		want := o.files[name]
		if isInCheckpointDir(name) {
			continue
		}
		if !o.job.Shell && o.job.Workdir != Shared && name != CodeFile {
			want = File{}
		}
		if view.Files[name].Label != want.Label {
			return fmt.Errorf("%s is %v, want %v", name, view.Files[name], want)
		}
	}
	return o.checkOrderOfSaves(view)
}

// checkOrderOfSaves checks that a script finds its latest save, by change time and by LLMOS_RESUME.
func (o *oracle) checkOrderOfSaves(view View) error {
	latest := 0
	for a, changed := range view.ChangeTimes {
		series, step := saveOf(a)
		if series != regularSeries {
			continue
		}
		latest = max(latest, step)
		for b, other := range view.ChangeTimes {
			otherSeries, otherStep := saveOf(b)
			isRestored := o.job.Workdir != Shared || !o.isPastRetention(b, nil)
			if otherSeries == series && isRestored && step < otherStep && changed >= other {
				return fmt.Errorf("the change time of %s is not before that of %s", a, b)
			}
		}
	}
	series, step := saveOf(path.Join(CheckpointDir, view.Resume))
	isLatest := series != "" && step >= latest || strings.HasPrefix(view.Resume, "final")
	if view.Resume != "" && latest > 0 && !isLatest {
		return fmt.Errorf("LLMOS_RESUME names %s, want the save of step %d", view.Resume, latest)
	}
	return nil
}

// collectUnsaved records the files of the ended attempt that the checkpoint directory got lacks. lostRank
// is the rank whose host has crashed, or -1.
func (o *oracle) collectUnsaved(got Files, lostRank int) {
	for _, name := range slices.Sorted(maps.Keys(o.writers)) {
		rank, label := o.writers[name], o.files[name].Label
		wasInMemory := o.job.Memory && isInCheckpointDir(name) && rank == lostRank // see differenceLostHost
		isSaved := isInCheckpointDir(name) && (got[name].Label == label || o.isPastRetention(name, got))
		// A download has only the latest version of a path.
		o.unsaved = slices.DeleteFunc(o.unsaved, func(f writtenFile) bool { return f.path == name })
		if label != "" && !isSaved && !wasInMemory && o.job.Workdir != Shared {
			o.unsaved = append(o.unsaved, writtenFile{rank, name, label})
		}
	}
}

// checkPull checks that a rank's download has the rank's files that no checkpoint has.
func (o *oracle) checkPull(rank int, got Files) error {
	for _, f := range o.unsaved {
		if f.rank == rank && got[f.path].Label != f.label {
			return fmt.Errorf("%s is %v, want %q", f.path, got[f.path], f.label)
		}
	}
	for name, f := range got {
		if strings.HasSuffix(f.Label, "damaged bytes") {
			return fmt.Errorf("%s has %s", name, f.Label)
		}
	}
	return nil
}

// startAttempt makes the shared directory equal to what the next attempt has found.
func (o *oracle) startAttempt(found Files) error {
	if err := os.RemoveAll(o.dir); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(o.dir, CheckpointDir), 0o755); err != nil {
		return err
	}
	for name, f := range found {
		if err := (Op{Kind: Write, Path: name, Label: f.Label}).Apply(o.dir, 0); err != nil {
			return err
		}
		if err := os.Chmod(filepath.Join(o.dir, name), f.Mode); err != nil {
			return err
		}
	}
	o.files = maps.Clone(found)
	o.writers = map[string]int{}
	earlier := o.allowed
	o.forgetChanges()
	maps.DeleteFunc(o.partial, func(name string, _ bool) bool { return found[name].Label == "" })
	o.leftovers = maps.Clone(o.partial)
	o.requireAll()
	if o.job.Workdir != Shared && !o.job.Shell {
		return nil
	}
	for name, versions := range earlier { // the directory keeps later changes that the restored step lacks
		o.allowed[name] = append(versions, found[name])
		mayBeOutsideStep := slices.Contains(versions, File{}) || o.isPastRetention(name, nil)
		o.foreign[name] = o.foreign[name] || found[name].Label != "" && mayBeOutsideStep
	}
	return nil
}
