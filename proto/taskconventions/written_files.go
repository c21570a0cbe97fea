package taskconventions

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// WrittenFilesInput is the path of the input with the files that an earlier task wrote. The agent
	// moves those files into the working directory.
	WrittenFilesInput = ".llmos-files"
	// WrittenPackagesDir is the directory, among stored written files, with the changes to the environment.
	WrittenPackagesDir = ".llmos-packages"
	// WrittenFilesRetention is the minimum time for which the count limits spare stored written files.
	WrittenFilesRetention = 7 * 24 * time.Hour

	// NotebookPort is the name of the task port on which Jupyter listens.
	NotebookPort = "notebook"
)

// ShellCommand returns the command of a shell job. The command only keeps the task alive, and each
// shell runs as an exec in the task.
func ShellCommand() []string {
	return []string{"/bin/sh", "-c", "trap 'exit 0' TERM; while :; do sleep 3600 & wait; done"}
}

// IsInteractive reports whether a role with the given command and ports is a shell or a notebook.
func IsInteractive(command, ports []string) bool {
	isNotebook := slices.Contains(ports, NotebookPort) && len(command) == 3 && strings.Contains(command[2], "jupyter")
	return isNotebook || slices.Equal(command, ShellCommand())
}

const (
	// WrittenFilesPrefix starts the name of every artifact with written files.
	WrittenFilesPrefix    = "_written-files."
	writtenFilesHashBytes = 16
)

// WrittenFilesArtifact returns the name of an artifact with the written files of a rank. reader is
// empty for the files that the tasks store, and otherwise identifies who downloads the files.
func WrittenFilesArtifact(jobID string, submittedMS int64, rank int32, reader string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %d %s", jobID, submittedMS, rank, reader))
	return fmt.Sprintf("%s%x", WrittenFilesPrefix, sum[:writtenFilesHashBytes])
}

// WrittenFilesSource describes the origin of a version with written files.
func WrittenFilesSource(jobID string, rank int32) string {
	return fmt.Sprintf("job %s, rank %d", jobID, rank)
}

// TaskSnapshotPrefix follows the queue in the name of a code snapshot that a task has taken of its own directory.
const TaskSnapshotPrefix = "/code/from-task."
