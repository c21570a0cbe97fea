package checkpoint

import (
	"time"

	"llmos/transport/savetree"
)

// This file decides whether an entry is a finished save.

// SettleDelay is how long an entry in an unknown format must be unchanged before it can count as
// finished.
const SettleDelay = 10 * time.Second

// shortSettleDelay replaces SettleDelay if there is other evidence that the entry is finished.
const shortSettleDelay = 2 * time.Second

// shrunkSettleDelay replaces SettleDelay for a file that is smaller than the previous save. The delay
// exceeds the time for which a launcher such as torchrun outlives a killed worker.
const shrunkSettleDelay = 45 * time.Second

// TaskState describes the task that writes a checkpoint directory.
type TaskState int

// The states of a task.
const (
	TaskRunning     TaskState = iota
	TaskInterrupted           // the task failed or was killed, possibly in the middle of a save
	TaskTerminated            // the stop signal ended the task, or the task then exited with code 143
	TaskStopped               // the task exited with code 0 after the stop signal
	TaskSucceeded             // the task exited with code 0 by itself
)

// Evidence is what is known about an entry besides its files.
type Evidence struct {
	Task TaskState
	Now  time.Time // the latest time at which the task could write
	// A signal or a lost host ended the task. Unlike an error of the script, a kill is as likely during
	// a save as at any other time.
	WasKilled bool

	Announced bool // the task announced the entry, and has not written to the entry since
	Renamed   bool // the entry was renamed into place, and was not written since

	TaskAnnounces bool  // the task has announced some checkpoint
	HasSuccessor  bool  // the task has begun the next save of the same series
	HasCheckpoint bool  // the job has a checkpoint to resume from
	Reused        bool  // the entry held an earlier save
	WasLeftOpen   bool  // a file was seen open for writing, and nothing was written since
	Previous      Shape // shape of the previous finished save; zero if there is none

	// IsOpenForWriting reports whether a process can still write to a file of the entry. The call is
	// expensive, so IsFinished makes it last.
	IsOpenForWriting func() bool
	// CheckEnd calls CheckFileEnd for an entry that is a file. It may be nil.
	CheckEnd func() FileEnd
}

// IsFinished reports whether an entry is one complete save. If the evidence is insufficient, the
// result is false, and the job keeps its previous checkpoint.
func IsFinished(s Entry, e Evidence) bool {
	if e.Task == TaskTerminated {
		e.Task = TaskInterrupted
		if s.Complete && !s.Shape.isSmallerThan(e.Previous) {
			e.Task = TaskStopped
		}
	}
	ended := e.Task != TaskRunning
	// settled reports whether the task lived for the delay after the last change, and has closed
	// the files.
	settled := func(delay time.Duration) bool {
		return e.Task >= TaskStopped || e.Now.Sub(s.LastChange()) >= delay && (ended || !e.IsOpenForWriting())
	}
	switch {
	case s.Truncated:
		return false
	case e.Announced:
		// The task may begin its next save before the announcement is read. The entry is then
		// smaller than the previous save.
		return s.Complete || !e.Reused || !s.Shape.isSmallerThan(e.Previous) || settled(shortSettleDelay)
	case savetree.IsTemporaryName(s.Name):
		return false
	case s.HasDoneMarker, e.Renamed:
		return true
	case s.ChangeTime.After(s.WriteTime): // an unobserved rename, or a copy that preserves times
		return ended || settled(shortSettleDelay)
	case s.IncompleteReason != "":
		return false
	case s.Overwriting && !e.HasSuccessor && (e.Reused || !s.HasStep() || !s.Extended):
		// Newer weights are harmless only if the script added them to a new checkpoint, as
		// save_pretrained does after save_state.
		return false
	case s.Complete:
		return ended && !s.MayGrow || settled(shortSettleDelay)
	}
	return isUnknownFormatFinished(s, e, settled)
}

// isUnknownFormatFinished implements IsFinished for an entry that was written in place, and whose
// files do not show whether they are complete.
func isUnknownFormatFinished(s Entry, e Evidence, settled func(time.Duration) bool) bool {
	looksWhole := !s.Shape.isSmallerThan(e.Previous)
	switch {
	case s.IsDir && !s.HasStep():
		return isUnnumberedDirFinished(s, e, settled)
	case e.Task == TaskSucceeded:
		return true
	case s.IsDir && e.Reused: // some files may still be from the earlier save
		return false
	case e.Task == TaskStopped: // the signal handler may have exited in the middle of a save
		return looksWhole && !e.WasLeftOpen || e.HasSuccessor
	case e.TaskAnnounces: // the task will announce the entry when the entry is finished
		return false
	case e.HasSuccessor:
		return e.Task == TaskInterrupted || settled(shortSettleDelay)
	case e.WasLeftOpen: // the writer may have been killed with a file open
		return false
	case e.Task == TaskInterrupted:
		crash := e.describeCrash(s)
		if e.Previous.Files > 0 {
			return crash.matches(s.Shape, e.Previous)
		}
		// A rank gets only one entry, so a doubtful entry must not replace a checkpoint.
		return !s.IsDir && s.Shape.Bytes > 0 && !e.HasCheckpoint && crash.acceptsFirst(s.HasStep(), false)
	case s.IsDir: // a script can pause between two files
		return e.Previous.Files > 0 && looksWhole && settled(SettleDelay)
	}
	if looksWhole {
		return settled(SettleDelay)
	}
	// A file without a step never gets a successor, so it must be accepted eventually.
	return !s.HasStep() && settled(shrunkSettleDelay)
}

// isUnnumberedDirFinished implements isUnknownFormatFinished for a directory such as last, which the script
// may overwrite file by file.
func isUnnumberedDirFinished(s Entry, e Evidence, settled func(time.Duration) bool) bool {
	looksLikeSave := (s.HasWeights || isSaveDirName(s.Name)) && s.Shape.Bytes > 0
	switch {
	case !looksLikeSave, s.HasOldMarker, e.TaskAnnounces, e.WasLeftOpen:
		return false
	case e.Task == TaskSucceeded: // without an earlier save, the directory is a written file
		return e.Previous.Files > 0
	case e.Previous.Files == 0 && s.Shape.Files == 1 && (e.Task == TaskRunning || e.WasKilled): // the save may have just begun
		return false
	case !e.HasCheckpoint && e.Task != TaskRunning:
		return true
	}
	// A file of the previous save is older than the other files by the time between two saves.
	isOneSave := s.WriteTime.Sub(s.OldestChange) < e.Now.Sub(s.WriteTime)
	switch {
	case !isOneSave:
		return false
	case e.Previous.Files == 0:
		return !e.HasCheckpoint && settled(shrunkSettleDelay)
	case e.Task == TaskRunning:
		return !s.Shape.isSmallerThan(e.Previous) && settled(SettleDelay)
	}
	return e.describeCrash(s).matches(s.Shape, e.Previous)
}

func (e Evidence) describeCrash(s Entry) crashEvidence {
	return crashEvidence{wasKilled: e.WasKilled, wasQuiet: e.Now.Sub(s.LastChange()) >= shortSettleDelay, checkEnd: e.CheckEnd}
}

// crashEvidence describes the end of a task that did not exit in order.
type crashEvidence struct {
	wasKilled bool // see Evidence.WasKilled
	wasQuiet  bool // the task lived for shortSettleDelay after the last write to the save

	checkEnd func() FileEnd // checks the files of a new size; may be nil
}

// matches reports whether a save in an unknown format may replace the previous save.
func (c crashEvidence) matches(shape, previous Shape) bool {
	if shape == previous || shape.Files < previous.Files {
		return shape == previous
	}
	end := endUnknown
	if c.checkEnd != nil {
		end = c.checkEnd()
	}
	switch {
	case end == endPresent: // after an exception, a library still writes the end of the file
		return c.wasQuiet || shape.Bytes >= previous.Bytes/2
	case end == endMissing, shape.isSmallerThan(previous):
		return false
	case c.wasQuiet:
		return true
	}
	return !c.wasKilled && shape.Bytes >= previous.Bytes
}

// acceptsFirst reports whether to store a save that has no previous save to compare with. A save without a
// step may have replaced any number of saves, so a job without a checkpoint gets that save as it is.
func (c crashEvidence) acceptsFirst(hasStep, hasCheckpoint bool) bool {
	switch {
	case c.wasQuiet, !hasStep && !hasCheckpoint:
		return true
	case hasStep && hasCheckpoint:
		return false
	}
	return !c.wasKilled
}
