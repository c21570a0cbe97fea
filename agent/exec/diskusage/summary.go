package diskusage

import (
	"io/fs"
	"path"
	"strings"
	"time"

	"llmos/agent/taskfs"
	"llmos/proto/taskconventions"
)

// maxSummaryDepth is the maximum directory nesting that a Summary covers.
const maxSummaryDepth = 64

// Summary describes the contents of a directory tree, except for an environment build's copy of the
// project. The build watches that copy, and would record the scanned directories as its inputs.
type Summary struct {
	Files     int
	Bytes     int64
	Newest    time.Time // latest modification time of any file or directory
	Truncated bool      // the scan reached the entry or depth limit
}

// Summarize scans at most maxEntries entries under a task directory or a task's tmpfs directory, and
// returns the totals. It applies the rules of WalkTaskDir to each subdirectory.
func Summarize(dir string, maxEntries int) Summary {
	return summarize(func(visit func(*taskfs.Entry) error) error { return walkAsOwner(dir, 1, visit) }, maxEntries)
}

// SummarizeAsTask is like Summarize for a directory that the job names or the task can replace.
func SummarizeAsTask(dir *taskfs.Dir, maxEntries int) Summary { return summarize(dir.Walk, maxEntries) }

func summarize(walk func(func(*taskfs.Entry) error) error, remaining int) (s Summary) {
	err := walk(func(e *taskfs.Entry) error {
		if isBuildSource(e) {
			return fs.SkipDir
		}
		if e.Depth > maxSummaryDepth {
			s.Truncated = true
			return fs.SkipDir
		}
		if remaining < 0 { // the top directory does not count
			return fs.SkipAll
		}
		remaining--
		if modified := time.Unix(e.Stat.Mtim.Unix()); modified.After(s.Newest) {
			s.Newest = modified
		}
		if !e.IsDir() {
			s.Files++
			s.Bytes += e.Stat.Size
		}
		return nil
	})
	s.Truncated = s.Truncated || err != nil
	return s
}

func isBuildSource(e *taskfs.Entry) bool {
	return strings.HasPrefix(e.Name, taskconventions.BuildSourcePrefix) && path.Base(e.Dir) == taskconventions.EnvironmentDir
}
