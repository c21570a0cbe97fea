package laptop

import "testing"

func TestIgnoredSettingsAreReported(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("requirements.txt", "tabulate", "job.yaml", "command: [echo, '${A}']")
	plan := func(flags ...string) commandResult {
		return l.runCLI(append([]string{"plan", "--no-environment", "job.yaml"}, flags...)...)
	}
	plan("-e", "A=1").checkOutput(0, "warning: ${A} in the command stays literal, because llmos does not expand "+
		"the job's own environment variables; write the value instead, or run the command with sh -c")
	plan().checkOutput(0, "because the job file has no workdir; to install them, set workdir: . and requirements: requirements.txt")
	plan("--workdir=.", "--code=shared").checkOutput(0, "requirements.txt, because the job's code is not uploaded; "+
		"to install them, use --requirements requirements.txt; to hide this warning, use --requirements none")
	plan("--workdir=.", "--code=shared", "--setup=true").checkOutput(0, "not installing")
	plan("--image=base", "--code=upload").checkOutput(0, "because the job has an image")
	plan("--workdir=.").checkOutput(0, "would install", "!not installing")
	plan("--requirements=none").checkOutput(0, "!not installing")
	plan("-e", "VIRTUAL_ENV=/venv").checkOutput(0, "!not installing")

	l.writeProjectFiles(".llmosignore", "*.txt")
	plan("--workdir=.").checkOutput(0, "not installing requirements.txt, because the file is not uploaded; "+
		"to install it, add the line !requirements.txt to .llmosignore")
}
