package jobhistory

import (
	"fmt"
	"strings"
)

// Job holds the settings of a history's job. Its checkpoint.path is always CheckpointDir.
type Job struct {
	Ranks   int
	Workdir string // Private, Uploaded or Shared
	Layout  string // Dirs or Flat
	Keep    int
	Each    bool // the job sets "ranks: each"
	Memory  bool // the job saves in memory, with "restore: all"
	Shell   bool // the job is a shell, whose next attempt gets the whole working directory
}

// CheckpointDir is the checkpoint.path of every job.
const CheckpointDir = "out"

// CodeFile is the only file of the code that a job with an Uploaded directory has. Its label is its name.
const CodeFile = "train.py"

// The working directories.
const (
	Private  = "private"
	Uploaded = "uploaded"
	Shared   = "shared"
)

// The layouts of a save.
const (
	Dirs = "dirs" // step-N/shard-R.dat
	Flat = "flat" // step-N-rank-R.dat
)

// Step is one line of a script. Run skips a step that does not apply, so any step can be deleted.
type Step struct {
	Action string
	Rank   int
	Option string
}

// The actions of a step.
const (
	actSave       = "save"        // all ranks save; with "late", the rank finishes long after the others
	actSaveAlone  = "save-alone"  // the rank saves a "final" model, a "best" model or an "eval" result
	actWrite      = "write"       // the rank writes a "side" file next to the saves, or a "result" elsewhere
	actRemove     = "remove"      // the oldest save is deleted
	actRemoveFile = "remove-file" // one file of a restored save is deleted
	actRenameFile = "rename-file"
	actRename     = "rename" // a restored save gets a "numbered" name or another one
	actMove       = "move"   // a restored save leaves the checkpoint directory
	actChmod      = "chmod"  // chmod -R
	actTrain      = "train"  // the ranks train until the cluster has stored their changes
	actExit       = "exit"   // the rank succeeds before the others

	actCrashAgent   = "crash-agent"
	actCrashServers = "crash-servers"

	// These actions end the attempt. With the option "save", all ranks save at SIGTERM. With "alone", only
	// the rank does. With "half", only the rank has saved its shard of a new step.
	actCrash     = "crash"
	actCrashHost = "crash-host"
	actDrain     = "drain"
	actContinue  = "continue"
	actStop      = "stop"
	actFinish    = "finish"
)

// History is a job and its script. The job finishes after the last step, unless it has stopped.
type History struct {
	Job   Job
	Steps []Step
}

const jobFormat = "job ranks=%d workdir=%s layout=%s keep=%d each=%t memory=%t shell=%t"

// String returns the script, which Parse reads.
func (h History) String() string {
	j := h.Job
	lines := []string{fmt.Sprintf(jobFormat, j.Ranks, j.Workdir, j.Layout, j.Keep, j.Each, j.Memory, j.Shell)}
	for _, s := range h.Steps {
		lines = append(lines, s.String())
	}
	return strings.Join(lines, "\n") + "\n"
}

func (s Step) String() string {
	return strings.TrimSpace(fmt.Sprint(s.Action, " ", s.Rank, " ", s.Option))
}

// Parse reads a script. It ignores empty lines, and lines that start with #.
func Parse(script string) (h History, err error) {
	for line := range strings.Lines(script) {
		fields := strings.Fields(line)
		switch {
		case len(fields) == 0 || strings.HasPrefix(fields[0], "#"):
		case fields[0] == "job":
			j := &h.Job
			_, err = fmt.Sscanf(strings.Join(fields, " "), jobFormat, &j.Ranks, &j.Workdir, &j.Layout, &j.Keep, &j.Each, &j.Memory, &j.Shell)
		default:
			var s Step
			s, err = parseStep(fields, h.Job.Ranks)
			h.Steps = append(h.Steps, s)
		}
		if err != nil {
			return h, fmt.Errorf("invalid line %q: %w", strings.TrimSpace(line), err)
		}
	}
	return h, nil
}

func parseStep(fields []string, ranks int) (s Step, err error) {
	s.Action = fields[0]
	if actions[s.Action] == nil {
		return s, fmt.Errorf("unknown action %s", s.Action)
	}
	if len(fields) > 1 {
		if _, err := fmt.Sscan(fields[1], &s.Rank); err != nil {
			return s, err
		}
	}
	if s.Rank < 0 || s.Rank >= ranks {
		return s, fmt.Errorf("the job has no rank %d", s.Rank)
	}
	if len(fields) > 2 {
		s.Option = fields[2]
	}
	return s, nil
}
