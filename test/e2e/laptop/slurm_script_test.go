package laptop

import "testing"

func TestSlurmScriptNeedsSbatchOrResources(t *testing.T) {
	const cause = "the job would ignore the #SBATCH lines in train.sh, and requests no resources itself"
	const hint = "to apply the lines, run: llmos sbatch train.sh; to ignore them, request resources, as in --cpu 1"
	l := startLaptop(t, 1)
	l.writeProjectFiles("train.sh", "#!/bin/sh\n#SBATCH --gpus=8\necho trained\n",
		"plain.yaml", "{workdir: ., command: 'date && sh train.sh'}",
		"sized.yaml", "{workdir: ., command: sh train.sh, resources: {cpu: 100m}}")

	l.runCLI("run", "--", "sh", "train.sh").checkOutput(2, cause, hint)
	l.runCLI("run", "--", "env", "RATE=1", "bash", "-eo", "pipefail", "train.sh").checkOutput(2, cause)
	l.runCLI("plan", "--", "bash", "-lc", "true; . train.sh").checkOutput(2, cause)
	l.runCLI("run", "plain.yaml").checkOutput(2, cause)

	l.runCLI("run", "--follow", "--cpu", "100m", "--", "sh", "train.sh").checkOutput(0, "trained", "!SBATCH")
	l.runCLI("run", "--follow", "sized.yaml").checkOutput(0, "trained", "!SBATCH")
	l.runCLI("run", "--follow", "--", "tail", "-n1", "train.sh").checkOutput(0, "echo trained")
}
