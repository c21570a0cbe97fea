package laptop

import (
	"testing"

	"llmos/test/harness/wait"
)

func TestJobReportsQueueSecretInsteadOfPersonalSecret(t *testing.T) {
	const (
		cause    = "because the submitting job box-1 does not use that secret; to pass on a personal secret, submit that job with --secret tracker=tracker\n"
		forTask  = "warning: the job gets the queue's secret default/tracker, even if its owner has a personal secret of that name, " + cause
		forOwner = "warning: the job gets the queue's secret default/tracker instead of your personal secret tracker, " + cause
	)
	l := startLaptop(t, 1)
	setSecret := func(args string) {
		l.runProgram("", "sh", "-c", `printf some-value | "$0" secret set `+args, l.LLMOS()).checkOutput(0)
	}
	setSecret("default/tracker")
	l.runCLI("run", "--name", "box", "--may", "submit", "--workdir", "/", "--", "sleep", "600").checkOutput(0)
	wait.For(t, "the job to start", func() bool { return l.inShell("true").code == 0 })

	// The output in a task is the same with and without a personal secret.
	l.inShell("llmos run --name first --secret KEY=tracker -- true").checkOutput(0, forTask)
	l.runCLI("why", "first").checkOutput(0, "!secret")
	setSecret("--personal tracker")
	l.inShell("llmos run --follow --name second --secret KEY=tracker -- true").checkOutput(0, forTask)
	l.inShell("llmos why second").checkOutput(0, forTask)
	l.runCLI("why", "second").checkOutput(0, forOwner)

	l.runCLI("run", "--wait", "--name", "own", "--workdir", "/", "--secret", "KEY=tracker", "--", "true").checkOutput(0, "!secret")
	l.runCLI("why", "own").checkOutput(0, "!secret")
}
