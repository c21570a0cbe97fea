package jobsubmit

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/submit"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/server/jobspec"
)

// ValidateRunArgs checks that args is either a list of job files or a command after "--".
func ValidateRunArgs(a *clibase.App, cmd *cobra.Command, args []string) error {
	dash := cmd.ArgsLenAtDash()
	verb := cmd.CommandPath()
	switch {
	case len(args) == 0 && cmd.Flags().Changed("image"): // the image has a default command
		return nil
	case len(args) == 0:
		return clibase.InvalidInputf("%s requires a job file, or a command after --", verb).Hint("for example: %s train.yaml, or %s -- python train.py", verb, verb)
	case dash == 0, dash < 0 && len(args) == 1:
		return nil
	case dash > 0:
		return clibase.InvalidInputf("%s takes a job file or a command after --, but not both", verb).Hint("to submit only the command, run: %s -- %s", verb, strings.Join(args[dash:], " "))
	}
	for _, name := range args {
		if ext := filepath.Ext(name); ext != ".yaml" && ext != ".yml" {
			return clibase.InvalidInputf("%s takes YAML job files, but %s does not end in .yaml or .yml", verb, name).
				Hint("to run a command, put the command after --, as in: %s -- %s", verb, strings.Join(args, " "))
		}
	}
	return nil
}

// Submission holds the jobs of one command line, in submission order.
type Submission struct {
	Specs        []*pb.JobSpec
	Files        []*jobspec.File // source of each spec; nil if the job came from flags
	Dependencies [][]int         // per spec, the index in specs of each `after` job, or -1
	Digests      submit.RequestDigests
}

// LoadSubmission builds the jobs from job files or from the command after "--". It runs all
// client-side validation before any job is submitted.
func LoadSubmission(a *clibase.App, cmd *cobra.Command, flags *SpecFlags, args []string) (*Submission, error) {
	if err := flags.sweep.loadParameterFile(cmd.Context(), a, cmd.Flags()); err != nil {
		return nil, err
	}
	if cmd.ArgsLenAtDash() == 0 || len(args) == 0 {
		spec, err := SpecFromCommandLine(a, cmd.Flags(), flags, args)
		if err != nil {
			return nil, err
		}
		b := &Submission{Specs: []*pb.JobSpec{spec}, Dependencies: [][]int{make([]int, len(spec.After))}}
		return b, b.rejectSlurmScripts(a, flags)
	}
	if len(args) > 1 && cmd.Flags().Changed("name") {
		return nil, clibase.InvalidInputf("--name works with only one job, but %d job files were specified", len(args)).Hint("set the name in each job file")
	}
	var files []*jobspec.File
	for _, name := range args {
		f, err := loadJobFile(cmd.Context(), a, cmd.Flags(), flags, name)
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	sorted, needs, err := jobspec.SortByDependencies(files)
	if setErr, ok := errors.AsType[*jobspec.FileError](err); ok {
		return nil, &clibase.SpecErrors{File: setErr.File, Errs: jobspec.ErrorList{setErr.Err}}
	}
	if err != nil {
		return nil, err
	}
	b := &Submission{Dependencies: needs, Files: sorted}
	for _, f := range sorted {
		b.Specs = append(b.Specs, f.Spec)
	}
	return b, b.rejectSlurmScripts(a, flags)
}

// loadJobFile reads one job file and applies the flags as overrides. The name "-" means standard
// input.
func loadJobFile(ctx context.Context, a *clibase.App, set ChangedFlags, flags *SpecFlags, name string) (*jobspec.File, error) {
	from := clibase.InputFile{Name: name, Description: "job file", MaxBytes: jobspec.MaxFileBytes, NotFoundHint: clibase.RelativePathHint}
	if ext := filepath.Ext(name); ext != ".yaml" && ext != ".yml" {
		from.NotFoundHint = "to submit a command instead of a job file, run: llmos run -- " + name
	}
	src, err := a.ReadInputFile(ctx, from)
	if err != nil {
		return nil, err
	}
	if bytes.HasPrefix(src, []byte("#!")) && slurm.HasDirectives(string(src)) {
		return nil, clibase.InvalidInputf("%s is a Slurm script, not a job file", name).
			Hint("to submit the script, run: llmos sbatch %s", name)
	}
	path, err := a.ResolveJobFilePath(name)
	if err != nil {
		return nil, err
	}
	return parseJobFileWithFlags(ctx, a, set, flags, name, path, src)
}

// AddErrorLocation adds the source location of the invalid field to a server error about job i. The
// location is a file and line, or a flag.
func (s *Submission) AddErrorLocation(err error, i int) error {
	f := fault.From(err)
	field := f.Fault.Field
	if field == "" {
		return f
	}
	if s.Files == nil {
		return f.At(cmp.Or(clibase.FlagForSpecField(field), field), 0)
	}
	at := s.Files[i].Name
	if line := s.Files[i].FieldLine(field); line > 0 {
		at = fmt.Sprintf("%s:%d", at, line)
	}
	return f.At(at+": "+field, 0)
}

// UnsetDefaultReplicas clears a replica count that the user did not specify, so that an update
// keeps the service's current count.
func (s *Submission) UnsetDefaultReplicas() {
	if s.Files != nil {
		s.Files[0].ClearDefaultReplicas()
	} else if v := s.Specs[0].Service; v != nil {
		v.ReplicasMin, v.ReplicasMax = 0, 0
	}
}
