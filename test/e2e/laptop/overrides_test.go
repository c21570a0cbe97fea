package laptop

import "testing"

func TestFlagsOverrideJobFile(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("one.yaml", "command: echo lr=$LR epochs=$EPOCHS\nworkdir: .\nenv: {LR: 1, EPOCHS: 3}",
		"two.yaml", "roles: [{name: a, command: echo a=$LR.}, {name: b, command: echo b=$LR.}]")
	l.runCLI("run", "--follow", "one.yaml", "-e", "LR=2").checkOutput(0, "lr=2 epochs=3", "!warning")
	l.runCLI("run", "one.yaml", "-e", "RANK=2").checkOutput(2, "--env: ", "the command line has 1 error")
	l.runCLI("run", "one.yaml", "--image", "base").checkOutput(2, "one.yaml:2: workdir: ", "with these flags, the file has 1 error")

	l.runCLI("run", "two.yaml", "-e", "LR=2").checkOutput(2,
		"two.yaml: the job has several roles (a, b), so --env is ambiguous", "choose a role with --role a, or all roles with --role a,b")
	l.runCLI("run", "two.yaml", "--role", "c", "-e", "LR=2").checkOutput(2,
		`--role "c" does not match any role of the job`, "use one of these roles: a, b")
	l.runCLI("run", "two.yaml", "--role", "a").checkOutput(2,
		"--role has no effect, because no other flag changes a role", "add a flag such as --gpus or --env, or omit --role")
	l.runCLI("run", "--follow", "two.yaml", "--role", "b", "-e", "LR=2").checkOutput(0, "a=.", "b=2.")
	l.runCLI("run", "--follow", "--again", "two-1", "--role", "a", "-e", "LR=3").checkOutput(0, "a=3.", "b=2.")
}
