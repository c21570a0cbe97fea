package laptop

import (
	"testing"

	"llmos/test/harness/wait"
)

func TestTaskCannotReplacePersonalSecretWithQueueSecret(t *testing.T) {
	const (
		cause = "the job cannot get the personal secret tracker, because the submitting job box-1 does not use that secret"
		hint  = "submit that job with --secret NAME=tracker; to use the queue's secret, name it as default/tracker"
	)
	l := startLaptop(t, 1)
	setSecret := func(args, value string) {
		l.runProgram("", "sh", "-c", `printf `+value+` | "$0" secret set `+args, l.LLMOS()).checkOutput(0)
	}
	job := func(secret string) string {
		return `run --follow --workdir / --secret KEY=` + secret + `:env -- sh -c 'echo "${KEY%-key} value"'`
	}
	setSecret("default/tracker", "team-key")
	setSecret("/tracker", "cluster-key")
	l.runCLI("run", "--name", "box", "--may", "submit", "--workdir", "/", "--", "sleep", "600").checkOutput(0)
	wait.For(t, "the job to start", func() bool { return l.inShell("true").code == 0 })
	l.inShell("llmos "+job("tracker")).checkOutput(0, "team value", "!warning")

	setSecret("--personal tracker", "personal-key")
	l.inShell("llmos "+job("tracker")+" || echo rejected").checkOutput(0, "rejected", cause, hint)
	l.inShell("llmos "+job("default/tracker")).checkOutput(0, "team value", "!warning")
	l.inShell("llmos "+job("/tracker")).checkOutput(0, "cluster value")
	l.inShell("llmos "+job("other/tracker")+" || true").
		checkOutput(0, "other/tracker is not a secret of queue default or of its parent queues")
	l.runCLI("run", "--follow", "--may", "submit", "--workdir", "/", "--secret", "KEY=tracker", "--",
		"sh", "-c", `"$LLMOS_PROGRAM" `+job("tracker")).checkOutput(0, "personal value")
}
