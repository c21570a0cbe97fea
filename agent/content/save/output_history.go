package save

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"

	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
)

// This file records which run wrote each file of a shared output. The record is in the working
// directory, because a run can restart on another node, and other runs can start in between.

const (
	historyDirName  = ".llmos-outputs"
	maxHistoryBytes = 32 << 20
)

// outputHistory is the state of an output when a task last started.
type outputHistory struct {
	Writer string `json:"writer"` // ID of that task's job
	// Files has the concatenated fingerprints of the files that each job wrote. The key "" has the
	// files of unknown origin.
	Files map[string][]byte `json:"files"`
}

func historyPath(output string) string {
	sum := sha256.Sum256([]byte(output))
	return path.Join(historyDirName, fmt.Sprintf("%x.json", sum[:8]))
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
// gets the files that have changed since its start.
func (h outputHistory) startTask(a *pb.Assignment, files []fingerprint) outputHistory {
	job, isRerun := writerID(a)
	resumed := a.GetResume().GetCheckpoint().GetJobId()
	writers := map[fingerprint]string{}
	for writer, list := range h.Files {
		for _, file := range splitFingerprints(list) {
			writers[file] = writer
		}
	}
	next := outputHistory{Writer: job, Files: map[string][]byte{}}
	for _, file := range files {
		writer, isUnchanged := writers[file]
		if !isUnchanged {
			writer = h.Writer
		}
		switch {
		case writer == job && a.GetTask().GetEpoch() <= 1 && !isRerun: // a job of another cluster had the same ID
			writer = ""
		case writer == resumed && resumed != "": // the job continues that run
			writer = job
		}
		next.Files[writer] = append(next.Files[writer], file[:]...)
	}
	return next
}

// writerID returns the ID under which a task's files are recorded. The rerun of an array's index has the
// ID of that index's first job, because a script can skip the files that it has already written.
func writerID(a *pb.Assignment) (id string, isRerun bool) {
	for _, out := range a.GetOutputs() {
		if out.Completes != "" {
			return fmt.Sprintf("%s_%d", out.Completes, a.GetArrayIndex()), true
		}
	}
	return a.GetTask().GetJobId(), false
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
func (h outputHistory) write(workdir *taskfs.Dir, output, taskID string) error {
	data, err := json.Marshal(h)
	if err != nil {
		return err
	}
	if err := workdir.MkdirAll(historyDirName, 0o755); err != nil {
		return err
	}
	// Git and code uploads then omit the directory.
	if err := writeSynced(workdir, path.Join(historyDirName, ".gitignore"), []byte("*\n")); err != nil {
		return err
	}
	temporary := path.Join(historyDirName, taskID+".tmp")
	if err := writeSynced(workdir, temporary, data); err != nil {
		return err
	}
	return workdir.Rename(temporary, historyPath(output))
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
