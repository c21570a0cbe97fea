package checkpoint

import (
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"llmos/proto/util/lazyregexp"
	"llmos/transport/savetree"
)

const doneMarker = savetree.DoneMarker

// Entry is a snapshot of one entry in a task's checkpoint directory.
type Entry struct {
	Name          string
	IsDir         bool
	HasDoneMarker bool      // the entry is a directory, and doneMarker was written after all other files
	HasOldMarker  bool      // a file was written after doneMarker
	ChangeTime    time.Time // ctime of the entry itself
	WriteTime     time.Time // time of the latest write to the entry or to anything under it
	OldestChange  time.Time // oldest ctime of the files in a directory; zero for a file
	Fingerprint   Fingerprint
	Shape         Shape
	RejectReason  string // why the entry cannot be stored, if known

	// The remaining fields come from inspecting the files, to evaluate checkpoints written in
	// place.
	Complete         bool   // the last file is present and no file is truncated
	MayGrow          bool   // the entry is complete, but the script may add files
	Overwriting      bool   // a file that the framework writes early is newer than the last file
	Extended         bool   // a file was added after the last file
	Truncated        bool   // the format of a file shows that the file is cut short
	IncompleteReason string // why the entry is incomplete, if known
	HasWeights       bool   // the entry is a directory that contains model weight files
	HasCheckpoints   bool   // the entry is a directory that contains a framework's checkpoints
	Step             int64  // step recorded inside the checkpoint; 0 if none
}

// Fingerprint changes when a file of an entry is added, removed, replaced or written. It does not
// change when the store adds a hard link to a file.
type Fingerprint struct {
	Top  string // covers only the entry itself
	Tree string // covers everything under a directory; empty for a file
}

// Shape is the number of files and the total size of a checkpoint.
type Shape struct {
	Files int
	Bytes int64
}

// isSmallerThan reports whether s has fewer files than other, or over 1% fewer bytes. The sizes of
// consecutive saves differ slightly, because metadata such as the loss is stored as text.
func (s Shape) isSmallerThan(other Shape) bool {
	return s.Files < other.Files || s.Bytes < other.Bytes-other.Bytes/100
}

// LastChange returns the time of the latest write or rename.
func (e Entry) LastChange() time.Time {
	if e.WriteTime.After(e.ChangeTime) {
		return e.WriteTime
	}
	return e.ChangeTime
}

// HasStep reports whether the entry's name or content contains a step number.
func (e Entry) HasStep() bool { return e.StepOrTime(time.Unix(-1, 0)) >= 0 }

// StepOrTime returns the step recorded inside the entry, or else the result of StepFromName.
func (e Entry) StepOrTime(saved time.Time) int64 {
	if e.Step > 0 {
		return e.Step
	}
	return StepFromName(e.Name, saved)
}

// Succeeds reports whether e is a later save in the same series as earlier, such as step-200 after
// step-100, and was written after the last write to earlier.
func (e Entry) Succeeds(earlier Entry) bool {
	return earlier.HasStep() && e.StepOrTime(time.Unix(-1, 0)) > earlier.StepOrTime(time.Time{}) && !e.WriteTime.Before(earlier.WriteTime) &&
		digitsRE().ReplaceAllString(e.Name, "0") == digitsRE().ReplaceAllString(earlier.Name, "0")
}

// Fallback levels order the kinds of entries that a script saves side by side. A job resumes from an
// entry only if the job has no usable checkpoint with a lower level.
const (
	LevelNumbered     uint32 = iota // step-100.pt
	LevelLatest                     // last.pt
	LevelNumberedText               // metrics-100.json
	LevelOther                      // best.pt, metrics.json
)

// FallbackLevel returns the fallback level of an entry that the task has not announced with a step.
func (e Entry) FallbackLevel() uint32 {
	name := strings.ToLower(e.Name)
	isText := !e.IsDir && slices.Contains([]string{".json", ".txt", ".yaml", ".yml"}, path.Ext(name))
	switch {
	case e.HasStep() && isText && !IsCheckpointName(name):
		return LevelNumberedText
	case e.HasStep():
		return LevelNumbered
	case strings.Contains(name, "best"):
		return LevelOther
	case e.IsDir || weightsFileRE().MatchString(name) || latestNameRE().MatchString(name):
		return LevelLatest
	}
	return LevelOther
}

// IsLogOrImage reports whether the entry is a kind of file that scripts write next to checkpoints,
// and that is never a checkpoint itself.
func (e Entry) IsLogOrImage() bool { return !e.IsDir && logOrImageRE().MatchString(e.Name) }

// maxStepDigits ensures that a step fits in an int64.
const maxStepDigits = 18

var (
	trailingNumberRE = lazyregexp.New(`([0-9]+)(\.[A-Za-z][A-Za-z0-9]*)*$`)
	digitsRE         = lazyregexp.New(`[0-9]+`)
	latestNameRE     = lazyregexp.New(`last|latest|checkpoint|ckpt`)
	logOrImageRE     = lazyregexp.New(`(?i)\.(log|err|csv|jsonl|png|jpe?g|gif|svg|wav|mp4|html)$|\.tfevents\.`)
)

// StepFromName returns the number at the end of name, ignoring extensions such as .pt. If there is
// no number, it returns saved as Unix seconds.
func StepFromName(name string, saved time.Time) int64 {
	if m := trailingNumberRE().FindStringSubmatch(name); m != nil && len(m[1]) <= maxStepDigits {
		if n, err := strconv.ParseInt(m[1], 10, 64); err == nil {
			return n
		}
	}
	return saved.Unix()
}
