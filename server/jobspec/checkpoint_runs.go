package jobspec

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
)

// This file checks the directories to which checkpoint.path expands for the runs of a job.

// shellVariablePattern matches the text that a user may expect to be expanded.
var shellVariablePattern = lazyregexp.New(`\$+(\{[^}]*\}?|\([^)]*\)?|[A-Za-z_]\w*)`)

// runVariables returns the variables of one run, with a placeholder for the job's ID.
func runVariables(s *pb.JobSpec, index int32) taskconventions.RunVariables {
	parameters := map[string]string{}
	for _, p := range s.Array.GetParameters() {
		if int(index) < len(p.GetValues()) {
			parameters[p.Name] = p.Values[index]
		}
	}
	return taskconventions.NewRunVariables(fmt.Sprint("JOB_", index), s.Array != nil, index, parameters)
}

// checkCheckpointVariables rejects a variable that agents would not expand, and a parameter value
// that makes the path invalid.
func (vl *validator) checkCheckpointVariables(s *pb.JobSpec) {
	variables := runVariables(s, 0)
	references := shellVariablePattern().FindAllString(s.Checkpoint.Path, -1)
	for _, reference := range references {
		if strings.HasPrefix(reference, "$$") || variables.Expand(reference) == reference {
			vl.addErrorf("checkpoint.path", "cannot expand %s in the checkpoint path", quoteInput(reference)).
				Hint("the path of this job can contain ${%s}", strings.Join(sortedKeys(variables), "}, ${"))
			return
		}
	}
	parameters := s.Array.GetParameters()
	if len(references) == 0 || len(parameters) == 0 || len(parameters) > maxSweepParameters {
		return
	}
	for index := range parameters[0].GetValues() {
		if len(vl.errs) > 0 { // the other runs would probably repeat the error
			return
		}
		dir := runVariables(s, int32(index)).Expand(s.Checkpoint.Path)
		if dir == "" {
			vl.addErrorf("checkpoint.path", "the checkpoint path of run %d is empty", index).Hint("use a path such as out/${LLMOS_JOB_ID}")
		}
		vl.checkCheckpointPath(s, dir)
	}
}

// CheckSeparateCheckpointDirs rejects a valid array spec whose runs would resume from each other's
// checkpoints. The check is not part of Validate, because the CLI validates a spec before it
// decides whether to upload the working directory.
func CheckSeparateCheckpointDirs(s *pb.JobSpec) error {
	sharesWorkdir := func(r *pb.RoleSpec) bool { return r.Workdir != "" && r.Image == "" }
	if s.Array == nil || s.Checkpoint.GetPath() == "" || !slices.ContainsFunc(s.Roles, sharesWorkdir) {
		return nil
	}
	var runs []runDir
	for index := range indices.Of(s.Array).All() {
		dir := runVariables(s, index).Expand(s.Checkpoint.Path)
		prefix := strings.TrimPrefix(path.Clean(dir)+"/", "./")
		runs = append(runs, runDir{index, prefix})
	}
	slices.SortStableFunc(runs, func(a, b runDir) int { return strings.Compare(a.prefix, b.prefix) })
	for i := 1; i < len(runs); i++ {
		if outer := runs[i-1]; strings.HasPrefix(runs[i].prefix, outer.prefix) {
			return sharedCheckpointDirError(outer.index, runs[i].index, path.Clean(outer.prefix))
		}
	}
	return nil
}

// runDir is the checkpoint directory of one run.
type runDir struct {
	index  int32
	prefix string // begins every path in the directory
}

func sharedCheckpointDirError(first, second int32, dir string) error {
	return invalidf("runs %d and %d would share the checkpoint directory %s, and resume from each other's checkpoints", first, second, quoteInput(dir)).
		Hint("use a path such as out/${LLMOS_JOB_ID} and save in $LLMOS_CHECKPOINT_DIR, or set code: upload").
		At("checkpoint.path", 0)
}
