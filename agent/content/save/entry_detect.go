package save

import (
	"errors"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/transport/savetree"
)

// This file finds checkpoint candidates and decides which are ready to be stored.

// maxNestedDirDepth limits the nesting of checkpoint parent directories, such as
// lightning_logs/version_0/checkpoints.
const maxNestedDirDepth = 3

// stalledWriteTimeout is how long an unfinished checkpoint of a running task must be unchanged
// before the user is notified. Large models can have long pauses between files.
const stalledWriteTimeout = time.Minute

// checkpointCandidate is an entry together with its saver path.
type checkpointCandidate struct {
	path string
	checkpoint.Entry
	announcement *exec.CheckpointNotice // nil unless the task announced this save
	renamedAt    time.Time              // zero unless a rename finished this save
}

// step returns the step under which the candidate is stored.
func (c checkpointCandidate) step() int64 {
	if c.announcement != nil && c.announcement.Step >= 0 {
		return c.announcement.Step
	}
	return c.StepOrTime(c.LastChange())
}

func (c checkpointCandidate) fallbackLevel() uint32 {
	if c.announcement != nil && c.announcement.Step >= 0 {
		return checkpoint.LevelNumbered
	}
	return c.FallbackLevel()
}

// listCandidates returns the entries of the checkpoint directory that belong to this task, except
// for entries that were just announced.
func (sv *Saver) listCandidates() (out []checkpointCandidate) {
	if sv.scanDir == "" {
		return nil
	}
	var renames map[string]time.Time
	entries, err := sv.scanChangedEntries(sv.scanDir)
	if err != nil {
		if state := sv.state(sv.scanDir); errors.Is(err, checkpoint.ErrRejected) && state.skipReason == "" {
			state.skipReason = rejectionReason(err)
			sv.manager.ReportRejected(sv.baseKey, path.Base(sv.scanDir), state.skipReason)
		}
		return nil
	}
	if sv.watcher != nil {
		renames = sv.watcher.Renames()
	}
	for _, s := range entries {
		f := checkpointCandidate{path: path.Join(sv.scanDir, s.Name), Entry: s}
		at, wasRenamed := renames[s.Name]
		if wasRenamed && !at.Equal(sv.peekState(f.path).renameUsed) && !sv.isWrittenAfter(f, at) {
			f.renamedAt = at
		}
		renamed := !f.renamedAt.IsZero()
		switch {
		case checkpoint.IsCheckpointParentDir(s) && !wasRenamed && !sv.peekState(f.path).wasAnnounced:
			out = append(out, sv.listNestedCandidates(f.path, maxNestedDirDepth)...)
		case !renamed && s.LastChange().Before(sv.startedAt), s.IsLogOrImage():
		case sv.scanDir == "." && !s.HasDoneMarker && !s.HasCheckpoints && !checkpoint.IsCheckpointName(s.Name) && !(renamed && s.IsDir && s.HasStep()):
			// The working directory contains many files that are not checkpoints.
		default:
			out = append(out, f)
		}
	}
	return out
}

// isWrittenAfter reports whether the task wrote to an entry after a time on this host's clock.
func (sv *Saver) isWrittenAfter(f checkpointCandidate, at time.Time) bool {
	return f.WriteTime.After(at) && f.WriteTime.After(at.Add(checkpoint.ClockTolerance(sv.rootAndRelPath(f.path))))
}

// scanChangedEntries returns the entries of dir that are new or have changed since they were
// handled. It omits entries that were just announced.
func (sv *Saver) scanChangedEntries(dir string) ([]checkpoint.Entry, error) {
	root, rel := sv.rootAndRelPath(dir)
	entries, err := checkpoint.ScanDir(root, rel, func(name string) checkpoint.Fingerprint { return sv.peekState(path.Join(dir, name)).handled })
	return slices.DeleteFunc(entries, func(s checkpoint.Entry) bool { return sv.peekState(path.Join(dir, s.Name)).announcement != nil }), err
}

// listNestedCandidates returns the candidates in a framework's checkpoint parent directory.
func (sv *Saver) listNestedCandidates(dir string, depth int) (out []checkpointCandidate) {
	entries, err := sv.scanChangedEntries(dir)
	if err != nil || depth == 0 {
		return nil
	}
	for _, s := range entries {
		p := path.Join(dir, s.Name)
		switch {
		case checkpoint.IsCheckpointParentDir(s):
			out = append(out, sv.listNestedCandidates(p, depth-1)...)
		case !s.LastChange().Before(sv.startedAt) && !s.IsLogOrImage() && (s.HasDoneMarker || checkpoint.IsCheckpointName(s.Name)):
			out = append(out, checkpointCandidate{path: p, Entry: s})
		}
	}
	return out
}

// listAnnouncedCandidates returns the entries that were announced and not handled yet. An
// announcement applies only to the state of the entry at that time, so it is discarded if the task
// has written to the entry since.
func (sv *Saver) listAnnouncedCandidates() (out []checkpointCandidate) {
	for p, state := range sv.paths {
		if state.announcement == nil {
			continue
		}
		f := checkpointCandidate{path: p, announcement: state.announcement}
		root, rel := sv.rootAndRelPath(p)
		var exists bool
		if f.Entry, exists = checkpoint.ScanEntry(root, rel, checkpoint.Fingerprint{}); !exists {
			// The store follows a symlink, and reports a missing entry.
			f.Entry = checkpoint.Entry{Name: path.Base(p), ChangeTime: sv.manager.Now(), Complete: true}
		}
		if at := f.announcement.TimeNS; at == 0 || !sv.isWrittenAfter(f, time.Unix(0, at)) {
			out = append(out, f)
			continue
		}
		state.announcement = nil
		if _, stored := sv.latestSaveOf(f.step()); !stored {
			sv.manager.ReportRejected(sv.baseKey, f.Name, "the task modified the checkpoint after announcing it and before llmos had copied it; save each step under a new name")
		}
	}
	return out
}

// taskState returns the state of the task and the latest time at which the task could write: its
// exit time, or now if it is running.
func (sv *Saver) taskState(ended bool) (checkpoint.TaskState, time.Time) {
	end, err := exec.ReadExit(sv.manager.Site().TaskDir(sv.taskID))
	switch {
	case (err != nil || end == nil) && ended:
		return checkpoint.TaskInterrupted, time.Time{} // the exit time is unknown
	case err != nil || end == nil:
		return checkpoint.TaskRunning, sv.manager.Now()
	case (end.State == exec.Stopped || end.ShimTerminated) && !end.LeftoverTree && (end.Code == 128+int(syscall.SIGTERM) || end.Signal == int(syscall.SIGTERM)):
		return checkpoint.TaskTerminated, time.UnixMilli(end.EndedMS)
	case end.Code != 0 || end.Signal != 0 || end.LeftoverTree || end.State == exec.Lost:
		return checkpoint.TaskInterrupted, time.UnixMilli(end.EndedMS)
	case end.State == exec.Succeeded && !end.ShimTerminated: // a host shutdown acts as a stop signal
		return checkpoint.TaskSucceeded, time.UnixMilli(end.EndedMS)
	}
	return checkpoint.TaskStopped, time.UnixMilli(end.EndedMS)
}

// wasKilled returns checkpoint.Evidence.WasKilled for a task in the given state.
func (sv *Saver) wasKilled(task checkpoint.TaskState) bool {
	if task != checkpoint.TaskInterrupted {
		return task == checkpoint.TaskTerminated
	}
	const shellSignalBase = 128 // a shell adds the signal that killed its command
	end, err := exec.ReadExit(sv.manager.Site().TaskDir(sv.taskID))
	return err != nil || end == nil || end.State != exec.Failed || end.Signal != 0 || end.Code > shellSignalBase || end.LeftoverTree
}

// gatherEvidence returns what the saver knows about a candidate. all lists every candidate.
func (sv *Saver) gatherEvidence(f checkpointCandidate, all []checkpointCandidate, task checkpoint.TaskState, until time.Time) checkpoint.Evidence {
	return checkpoint.Evidence{
		Task: task, Now: until, Previous: sv.previousShape(f), TaskAnnounces: sv.announces,
		WasKilled: sv.wasKilled(task), HasCheckpoint: sv.hasStored || sv.resume != nil,
		Announced: f.announcement != nil, Renamed: !f.renamedAt.IsZero(),
		Reused: sv.peekState(f.path).wasStored() || f.Name == sv.newest.Name || !f.OldestChange.IsZero() && f.OldestChange.Before(sv.startedAt),
		HasSuccessor: slices.ContainsFunc(all, func(next checkpointCandidate) bool {
			return path.Dir(next.path) == path.Dir(f.path) && next.Succeeds(f.Entry)
		}),
		WasLeftOpen: sv.peekState(f.path).seenOpen == f.Fingerprint,
		CheckEnd:    func() checkpoint.FileEnd { return checkpoint.CheckFileEnd(sv.rootAndRelPath(f.path)) },
		IsOpenForWriting: func() bool {
			open := checkpoint.IsOpenForWriting(sv.rootAndRelPath(f.path))
			if open {
				sv.state(f.path).seenOpen = f.Fingerprint
			}
			return open
		},
	}
}

// previousShape returns the shape of the job's previous save of the same kind as f, if there is one.
func (sv *Saver) previousShape(f checkpointCandidate) checkpoint.Shape {
	switch level := f.fallbackLevel(); {
	case sv.hasStored && sv.newest.FallbackLevel == level:
		return checkpoint.Shape{Files: sv.newest.Files, Bytes: sv.newest.Size}
	case sv.resume.GetEpoch() > 0 && sv.resume.Tree == nil && sv.resume.FallbackLevel == level: // epoch 0 is another job's checkpoint
		return checkpoint.Shape{Files: int(sv.resume.Files), Bytes: sv.resume.SizeBytes}
	}
	return checkpoint.Shape{}
}

// isReadyToStore reports whether an entry should be stored or rejected now.
func (sv *Saver) isReadyToStore(f checkpointCandidate, e checkpoint.Evidence) bool {
	state, now := sv.peekState(f.path), sv.manager.Now()
	switch {
	case now.Before(state.retryAt) && e.Task == checkpoint.TaskRunning:
		return false
	case f.RejectReason != "":
		return true
	case e.Announced:
	case state.wasAnnounced, sv.isOutranked(f, e), f.HasCheckpoints && !f.HasDoneMarker && !e.Renamed:
		return false
	case !f.HasStep() && e.Task == checkpoint.TaskRunning && now.Sub(f.LastChange()) < checkpoint.AnnounceDelay:
		return false // the task may still announce the step
	}
	return checkpoint.IsFinished(f.Entry, e)
}

// isOutranked reports whether an unannounced entry is a by-product of the task's checkpoints, such as
// a configuration file or the best model. The job would never resume from such an entry.
func (sv *Saver) isOutranked(f checkpointCandidate, e checkpoint.Evidence) bool {
	switch level := f.FallbackLevel(); {
	case !f.HasStep() && sv.announces:
		return true
	case !sv.hasStored || level != sv.newest.FallbackLevel:
		return sv.hasStored && level > sv.newest.FallbackLevel
	}
	inPlace := !f.HasDoneMarker && !e.Renamed && !f.ChangeTime.After(f.WriteTime)
	return inPlace && !f.HasStep() && f.Name != sv.newest.Name
}

// reportSkipped tells the user why an entry that looks like a checkpoint is not stored. It reports
// nothing while the entry may still be stored soon, and it reports each reason once.
func (sv *Saver) reportSkipped(f checkpointCandidate, e checkpoint.Evidence) {
	state := sv.peekState(f.path)
	waiting := e.Task == checkpoint.TaskRunning && e.Now.Sub(f.LastChange()) < stalledWriteTimeout && !f.HasCheckpoints
	switch {
	case waiting, sv.manager.Now().Before(state.retryAt):
		return
	case e.Announced || state.wasAnnounced:
	case savetree.IsTemporaryName(f.Name), !f.HasCheckpoints && sv.isOutranked(f, e):
		return
	case sv.baseKey.Rank > 0 && !sv.perRank: // this rank writes only part of a checkpoint that rank 0 finishes
		return
	}
	if reason := sv.skipReason(f, e); reason != "" && reason != state.skipReason {
		sv.state(f.path).skipReason = reason
		sv.manager.ReportRejected(sv.baseKey, f.Name, reason)
	}
}

// skipReason returns why an entry is not stored, or "" if the entry does not look like a checkpoint.
func (sv *Saver) skipReason(f checkpointCandidate, e checkpoint.Evidence) string {
	fix := "; save under a temporary name and rename the checkpoint when it is complete, or print @llmos checkpoint step=N path=" + f.Name
	switch {
	case f.IncompleteReason != "":
		return "the checkpoint is incomplete: " + f.IncompleteReason
	case e.Announced:
		return "the checkpoint is smaller than the previous one, and the task may have been overwriting it with the next one"
	case sv.peekState(f.path).wasAnnounced:
		return "the checkpoint has changed since the task last announced it"
	case f.HasCheckpoints && strings.HasPrefix(f.path, homePathPrefix):
		return "the directory is not a checkpoint, but contains checkpoints; save checkpoints directly in $LLMOS_CHECKPOINT_DIR, not in a subdirectory"
	case f.HasCheckpoints:
		return "the directory is not a checkpoint, but contains checkpoints; in the job file, set checkpoint: {path: " + f.path + "}"
	case f.IsDir && (f.Overwriting || e.Reused):
		return "the checkpoint was overwritten in place, so it may mix files from two saves" + fix
	case f.IsDir && !f.HasStep() && f.HasWeights && !sv.hasStored:
		return "the checkpoint was written in place, and its name has no step number" + fix
	case f.IsDir && !f.HasStep(), !e.Reused && !checkpoint.IsCheckpointName(f.Name):
		return ""
	case e.Task != checkpoint.TaskRunning:
		return "the task exited before llmos could confirm that the checkpoint was complete" + fix
	}
	return "the checkpoint was written in place, so llmos cannot detect whether it is complete" + fix
}
