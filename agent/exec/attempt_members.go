package exec

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// memberPrefix starts the name of the file that records one task in an attempt directory. The rest
// of the name is the name of the task directory, and the content is the task's disk limit.
const memberPrefix = "task-"

// AddAttemptMember records that the task in taskDir uses attemptDir. A diskBytes of 0 means that
// the task has no disk limit.
func AddAttemptMember(attemptDir, taskDir string, diskBytes int64) error {
	return os.WriteFile(filepath.Join(attemptDir, memberPrefix+filepath.Base(taskDir)), strconv.AppendInt(nil, diskBytes, 10), 0o600)
}

// ReadAttemptMembers returns the disk limits of the tasks that have used attemptDir, by the name of
// the task directory.
func ReadAttemptMembers(attemptDir string) map[string]int64 {
	members := map[string]int64{}
	entries, _ := os.ReadDir(attemptDir)
	for _, e := range entries {
		if name, ok := strings.CutPrefix(e.Name(), memberPrefix); ok {
			limit, _ := os.ReadFile(filepath.Join(attemptDir, e.Name()))
			members[name], _ = strconv.ParseInt(string(limit), 10, 64)
		}
	}
	return members
}
