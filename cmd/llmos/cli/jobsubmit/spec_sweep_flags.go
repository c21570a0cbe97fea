package jobsubmit

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile/open"
	"llmos/server/jobspec"
)

// sweepFlags holds the flags that define a sweep. The flags override a job file.
type sweepFlags struct {
	parameters  []string
	file        string
	metric      string
	goal        string
	storedModel string
	parallel    int32

	rows []*pb.SweepParameter // the content of file
	base jobspec.Sweep        // the sweep of the job file that the flags override
}

func (s *sweepFlags) addFlags(f *pflag.FlagSet) {
	f.StringArrayVar(&s.parameters, "param", nil, "sweep over a parameter, given as `NAME=VALUES`, such as lr=1e-3,1e-4 (repeatable); the sweep runs every combination, and a run gets the value of lr in $LLMOS_PARAM_LR; a comma inside balanced brackets is part of the value; write any other comma in a value as \\,")
	f.StringVar(&s.file, "param-file", "", "sweep over the rows of a CSV `FILE` whose header names the parameters")
	f.StringVar(&s.metric, "metric", "", "rank the runs of a sweep by the reported metric `NAME` (default: a validation loss, else the loss)")
	f.StringVar(&s.goal, "goal", "", "rank the runs of a sweep by this `GOAL`: min or max (default: derived from the metric's name)")
	f.StringVar(&s.storedModel, "stored-model", "", "select a sweep's output by the `MODEL` that each run stores: last or best (default: best for a Trainer with load_best_model_at_end, else last)")
	f.Int32Var(&s.parallel, "parallel", 0, "run at most `N` jobs of a sweep or job array at a time (default: no limit)")
}

// loadParameterFile reads the file that --param-file names.
func (s *sweepFlags) loadParameterFile(ctx context.Context, a *clibase.App, set ChangedFlags) error {
	if !set.Changed("param-file") {
		return nil
	}
	from := clibase.InputFile{Name: s.file, Description: "parameter file", MaxBytes: jobspec.MaxFileBytes,
		NotFoundHint: clibase.RelativePathHint}
	text, err := a.ReadInputFile(ctx, from)
	if err != nil {
		return err
	}
	if s.rows, err = jobspec.ParseParameterFile(text); err != nil {
		return from.ContentError(fault.From(err))
	}
	return nil
}

// parameterFileReader returns the function that reads the parameter file that a job file names.
func parameterFileReader(ctx context.Context) jobspec.ReadFileFunc {
	return func(path string) ([]byte, error) {
		text, err := open.ReadFile(ctx, filepath.Clean(path), jobspec.MaxFileBytes)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, clibase.InvalidInputf("the file does not exist").
				Hint("check the path; a relative path starts from the job file's directory")
		}
		return text, err
	}
}

// applyParameters applies --param and --param-file to spec.
func (s *sweepFlags) applyParameters(spec *pb.JobSpec) jobspec.ErrorList {
	if len(s.parameters) == 0 && s.rows == nil {
		return nil
	}
	array, err := s.expand(spec.Array)
	if err != nil {
		return jobspec.ErrorList{clibase.ErrorAtField(err, "sweep")}
	}
	spec.Array = array
	return nil
}

// expand returns the array of the job file's sweep as the flags change it. old may be nil.
func (s *sweepFlags) expand(old *pb.ArraySpec) (*pb.ArraySpec, error) {
	if old != nil && len(old.Parameters) == 0 {
		return nil, clibase.InvalidInputf("a job file with the field array cannot have parameters").Hint("remove array from the job file")
	}
	sweep := s.base
	if s.rows != nil {
		sweep.Rows = s.rows
	}
	var names []string
	for _, text := range s.parameters {
		p, err := jobspec.ParseGridParameter(text)
		if err != nil {
			return nil, err
		}
		if slices.Contains(names, p.Name) {
			return nil, clibase.InvalidInputf("the parameter %s is given twice", fault.Quoted(p.Name)).Hint("list all values in one flag, such as lr=1e-3,1e-4")
		}
		names = append(names, p.Name)
		sweep.SetGridParameter(p)
	}
	array := &pb.ArraySpec{Parallel: old.GetParallel(), Metric: old.GetMetric(), Goal: old.GetGoal(), StoredModel: old.GetStoredModel()}
	return array, sweep.Expand(array)
}

// applySettings applies --metric, --goal, --stored-model and --parallel to the array of spec.
func (s *sweepFlags) applySettings(set ChangedFlags, spec *pb.JobSpec) jobspec.ErrorList {
	for _, flag := range []string{"metric", "goal", "stored-model", "parallel"} {
		if set.Changed(flag) && spec.Array == nil {
			return jobspec.ErrorList{clibase.InvalidInputf("the job is not a sweep or a job array").Hint("add parameters, such as --param lr=1e-3,1e-4").At("sweep."+strings.ReplaceAll(flag, "-", "_"), 0)}
		}
	}
	if set.Changed("metric") && s.metric != spec.Array.Metric {
		spec.Array.Metric, spec.Array.Goal = s.metric, 0 // the goal belonged to the other metric
	}
	if set.Changed("parallel") {
		spec.Array.Parallel = s.parallel
	}
	if set.Changed("goal") {
		goal, err := jobspec.ParseGoal(s.goal)
		if err != nil {
			return jobspec.ErrorList{clibase.ErrorAtField(err, "sweep.goal")}
		}
		spec.Array.Goal = goal
	}
	if set.Changed("stored-model") {
		stored, err := jobspec.ParseStoredModel(s.storedModel)
		if err != nil {
			return jobspec.ErrorList{clibase.ErrorAtField(err, "sweep.stored_model")}
		}
		spec.Array.StoredModel = stored
	}
	return nil
}
