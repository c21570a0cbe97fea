package save

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"

	"llmos/agent/outputlease"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// This file records which run wrote each file of a shared output. The record is in the working
// directory, because a run can restart on another node, and other runs can start in between.

const (
	maxHistoryBytes = 96 << 20
	maxLostFiles    = 500_000 // the history forgets older losses
)

// outputHistory is the state of an output when a task last started.
type outputHistory struct {
	Writer  string `json:"writer"`            // see writerID
	Attempt string `json:"attempt,omitempty"` // see isClaimedByAttempt
	// Files has the concatenated fingerprints of the files that each job wrote. The key "" has the
	// files of unknown origin.
	Files map[string][]byte `json:"files"`
	Lost  []lostFiles       `json:"lost"` // oldest first
}

// lostFiles lists files of a job that another job has overwritten or deleted.
type lostFiles struct {
	Writer string `json:"writer"`
	Files  []byte `json:"files"`
}

func historyPath(output string) string {
	return path.Join(taskfs.OutputStateDirName, hashName(output)+".json")
}

// hashName keeps a name out of files that other teams can read.
func hashName(name string) string {
	sum := sha256.Sum256([]byte(name))
	return fmt.Sprintf("%x", sum[:8])
}

// listHistories returns the historyPath of each output that has a history.
func listHistories(workdir *taskfs.Dir) map[string]bool {
	paths := map[string]bool{}
	names, _ := chunk.ReadDirNames(workdir, taskfs.OutputStateDirName, maxSharedOutputFiles) // may not exist
	for _, name := range names {
		paths[path.Join(taskfs.OutputStateDirName, name)] = true
	}
	return paths
}

// readHistory returns an empty history if the file is missing or invalid.
func readHistory(workdir *taskfs.Dir, output string) (h outputHistory) {
	f, err := workdir.OpenFile(historyPath(output), os.O_RDONLY, 0)
	if err != nil {
		return h
	}
	defer f.Close()
	if json.NewDecoder(io.LimitReader(f, maxHistoryBytes)).Decode(&h) != nil {
		return outputHistory{}
	}
	return h
}

// startTask returns the history for a starting task that finds the given files. The previous writer
// gets the files that have changed since its start. A nil assignment continues no run.
func (h outputHistory) startTask(a *pb.Assignment, files []fingerprint) outputHistory {
	job, isRerun := writerID(a)
	resumed := hashName(a.GetResume().GetCheckpoint().GetJobId())
	isFirstAttempt := a.GetTask().GetEpoch() <= 1
	rename := func(writer string) string {
		switch {
		case writer == job && isFirstAttempt && !isRerun: // a job of another cluster had the same ID
			return ""
		case writer == resumed && a.GetArrayCount() > 0: // the job continues that run
			return job
		}
		return writer
	}
	writers := map[fingerprint]string{}
	for writer, list := range h.Files {
		for _, file := range splitFingerprints(list) {
			writers[file] = writer
		}
	}
	next := outputHistory{Writer: job, Files: map[string][]byte{}}
	current := map[pathHash]string{} // the writer of each existing file
	for _, file := range files {
		writer, isUnchanged := writers[file]
		if !isUnchanged {
			writer = h.Writer
		}
		writer = rename(writer)
		current[file.path()] = writer
		next.Files[writer] = append(next.Files[writer], file[:]...)
	}
	for _, candidates := range h.listPossibleLosses() {
		lost := lostFiles{Writer: rename(candidates.Writer)}
		for _, file := range splitFingerprints(candidates.Files) {
			writer, exists := current[file.path()]
			mayBeCleared := !exists && lost.Writer == job && isFirstAttempt // by the user, before a rerun
			if writer != lost.Writer && file.path() != (pathHash{}) && !mayBeCleared {
				lost.Files = append(lost.Files, file[:]...)
			}
		}
		if lost.Writer != "" && len(lost.Files) > 0 {
			next.Lost = append(next.Lost, lost)
		}
	}
	next.Lost = limitLosses(next.Lost)
	return next
}

// listPossibleLosses returns the known losses, and the files that the last writer could replace.
func (h outputHistory) listPossibleLosses() []lostFiles {
	list := slices.Clone(h.Lost)
	for _, writer := range slices.Sorted(maps.Keys(h.Files)) {
		if writer != h.Writer {
			list = append(list, lostFiles{writer, h.Files[writer]})
		}
	}
	return list
}

// limitLosses keeps the newest maxLostFiles files.
func limitLosses(list []lostFiles) []lostFiles {
	remaining := maxLostFiles * len(fingerprint{})
	for i, lost := range slices.Backward(list) {
		if len(lost.Files) >= remaining {
			list[i].Files = lost.Files[:remaining]
			return list[i:]
		}
		remaining -= len(lost.Files)
	}
	return list
}

// lostFilesOfWriter returns the concatenated fingerprints of the files that the writer has lost.
func (h outputHistory) lostFilesOfWriter() (list []byte) {
	for _, lost := range h.Lost {
		if lost.Writer == h.Writer {
			list = append(list, lost.Files...)
		}
	}
	return list
}

// writerID returns the ID under which a task's files are recorded. The rerun of an array's index has the
// ID of that index's first job, because a script can skip the files that it has already written.
func writerID(a *pb.Assignment) (id string, isRerun bool) {
	for _, out := range slices.Concat(a.GetOutputs(), a.GetOutputParts()) {
		if out.Completes != "" {
			return hashName(fmt.Sprintf("%s_%d", out.Completes, a.GetArrayIndex())), true
		}
	}
	return hashName(a.GetTask().GetJobId()), false
}

// isClaimedByAttempt reports whether a task of the attempt has started to write the output in this
// directory. Only the first task claims a merged output, so that task then reads the same files.
func isClaimedByAttempt(a *pb.Assignment, root *taskfs.Dir, output string) bool {
	job, _ := writerID(a)
	history := readHistory(root, resolveOutput(root, output))
	return history.Writer == job && history.Attempt == attemptID(a)
}

func attemptID(a *pb.Assignment) string {
	return hashName(fmt.Sprintln(leaseHolder(a), a.GetTask().GetEpoch()))
}

// filesOfOthers returns the concatenated fingerprints of the files that the writer did not write.
func (h outputHistory) filesOfOthers() (list []byte) {
	for writer, files := range h.Files {
		if writer != h.Writer {
			list = append(list, files...)
		}
	}
	return list
}

// write replaces the history of an output atomically.
func (h outputHistory) write(workdir *taskfs.Dir, output string) error {
	data, err := json.Marshal(h)
	if err != nil {
		return err
	}
	if err := outputlease.MakeStateDir(workdir, "."); err != nil {
		return err
	}
	temporary := path.Join(taskfs.OutputStateDirName, rand.Text()+".tmp")
	err = writeSynced(workdir, temporary, data)
	if err == nil {
		err = workdir.Rename(temporary, historyPath(output))
	}
	return errors.Join(err, workdir.RemoveAll(temporary))
}

func writeSynced(dir *taskfs.Dir, name string, data []byte) error {
	f, err := dir.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

func splitFingerprints(list []byte) (files []fingerprint) {
	for part := range slices.Chunk(list, len(fingerprint{})) {
		var file fingerprint
		copy(file[:], part)
		files = append(files, file)
	}
	return files
}

func pathsOf(files []fingerprint) map[pathHash]bool {
	paths := map[pathHash]bool{}
	for _, file := range files {
		paths[file.path()] = true
	}
	return paths
}
