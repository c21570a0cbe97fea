package slurmcli

import (
	"slices"
	"strings"

	"llmos/agent/slurmnode"
	"llmos/cmd/llmos/shellscan"
	"llmos/proto/slurm"
)

// This file checks the arguments of the Slurm commands in a script.

// checkSlurmCommand returns the command that srun or salloc runs, if any.
func (c *checker) checkSlurmCommand(kind slurm.Command, call shellscan.Call) (inner []string) {
	settings, operands, err := slurm.Scan(kind, call.Words[1:])
	v, isComplete := c.knownValues(call, settings)
	if v.Has("help", "version") || v["mpi"] == "list" {
		return nil
	}
	valueErr := c.checkValues(kind, v)
	switch {
	case valueErr == nil:
		c.hasValidForm[call.Line] = true
		c.checkVariables(kind, call, settings)
	case call.Varies:
		c.formErrors = append(c.formErrors, finding{call.Line, valueErr.Error()})
	default:
		c.reject(call.Line, valueErr)
	}
	first := firstWord(operands)
	switch {
	case err != nil && !slices.ContainsFunc(call.Words, isUnknownOption):
		c.reject(call.Line, err)
	case err != nil || strings.HasPrefix(first, shellscan.Unknown) && !strings.Contains(first, "/"):
		c.addf(call.Line, uncertain, "not checked: an argument of %s that is known only when the job runs, and the arguments after it", kind)
	case kind == slurm.Scontrol:
		c.reject(call.Line, checkScontrolCommand(operands))
	case kind == slurm.Sbatch:
		c.addf(call.Line, uncertain, "not checked: the script that sbatch submits")
	case kind == slurm.Salloc:
		return operands
	case kind == slurm.Srun:
		if len(operands) > 0 || !call.Varies {
			c.reject(call.Line, checkStepCommand(operands))
		}
		if valueErr == nil && isComplete {
			c.checkStepSize(call.Line, v)
		}
		return operands
	}
	return nil
}

func isUnknownOption(word string) bool {
	name, _, _ := strings.Cut(word, "=")
	return strings.HasPrefix(name, "-") && isUnknown(name)
}

// knownValues reports the settings, and returns the values that can be validated.
func (c *checker) knownValues(call shellscan.Call, settings []slurm.Setting) (_ slurm.Values, isComplete bool) {
	var known []slurm.Setting
	for _, s := range settings {
		c.describe(call.Line, s)
		if s.Support == slurm.Supported && isUnknown(s.Value) {
			c.addf(call.Line, uncertain, "not checked: a value of --%s that is known only when the job runs", s.Name)
			if s.Name != "container-image" && s.Name != "container-name" {
				continue
			}
			s.Value = "unknown" // the other container options still apply
		}
		if s.Support != slurm.Rejected {
			known = append(known, s)
		}
	}
	v, _ := slurm.Collect(known) // fails only for a rejected option
	return v, len(known) == len(settings)
}

// checkVariables checks the options in exported variables such as SLURM_MPI_TYPE.
func (c *checker) checkVariables(kind slurm.Command, call shellscan.Call, flags []slurm.Setting) {
	for _, o := range slurm.Options {
		name := o.Variable(kind)
		if name == "" || slices.ContainsFunc(flags, func(s slurm.Setting) bool { return s.Name == o.Name }) {
			continue
		}
		for _, value := range call.Getenv(name) {
			settings := slurm.ScanEnv(kind, slurm.Env{name: value}.Lookup)
			v, _ := c.knownValues(call, append(settings, flags...))
			c.reject(call.Line, c.checkValues(kind, v))
		}
	}
}

func (c *checker) checkValues(kind slurm.Command, v slurm.Values) error {
	switch {
	case kind == slurm.Sbatch || kind == slurm.Salloc:
		_, err := checkJobOptions(v, "")
		return err
	case kind != slurm.Srun:
		return nil
	case v.Has("test-only"):
		return errTestOnlyStep
	case c.hasImage && v.Has("container-image", "container-name"):
		return slurm.ErrContainerInImage
	}
	return slurmnode.CheckStepOptions(v)
}

// addFormErrors reports the invalid values of commands with several forms. If another form is valid,
// the script's conditions can exclude the invalid form, so the finding is only a warning.
func (c *checker) addFormErrors() {
	for _, f := range c.formErrors {
		if c.hasValidForm[f.line] {
			c.addf(f.line, uncertain, "warning: the command fails with some values of its variables: %s", f.text)
		} else {
			c.addf(f.line, blocking, "rejected: %s", f.text)
		}
	}
}

// checkStepSize warns about a step that exceeds the job. The flags of sbatch can still enlarge the job.
func (c *checker) checkStepSize(line int, v slurm.Values) {
	if c.job == nil || v.Has("jobid") {
		return
	}
	if v.Has("nodelist", "exclude") {
		c.addf(line, uncertain, "not checked: whether the job has the nodes that the step selects")
		return
	}
	if err := slurm.CheckStepFits(c.job, v); err != nil {
		c.addf(line, uncertain, "warning: the step needs more than the #SBATCH lines request: %v", err)
	}
}
