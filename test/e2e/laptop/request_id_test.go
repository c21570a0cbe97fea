package laptop

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/test/harness/wait"
)

func TestRetryReturnsTheFirstJob(t *testing.T) {
	const conflict = "was already used to submit a different job"
	l := startLaptop(t, 1)
	// checkout moves to a new directory with the same files, as another umask would create them.
	checkout := func(mode os.FileMode) {
		l.dir = publicTempDir(t)
		l.writeProjectFiles("train.sh", "echo trained\n")
		if err := os.Chmod(filepath.Join(l.dir, "train.sh"), mode); err != nil {
			t.Fatal(err)
		}
	}
	t.Run("uploaded code with an environment", func(*testing.T) {
		step := func(flags ...string) commandResult {
			args := append([]string{"run", "--name", "train", "--request-id", "one", "--setup", "true"}, flags...)
			return l.runCLI(append(args, "--", "sh", "train.sh")...)
		}
		checkout(0o644)
		step("--wait").checkOutput(0, "installing")
		step().checkOutput(0, "train-1", "already submitted")
		checkout(0o664)
		step().checkOutput(0, "train-1", "already submitted")
		step("-e", "RATE=2").checkOutput(6, conflict)
		step("--setup", "true; true").checkOutput(6, conflict)
		l.writeProjectFiles("train.sh", "echo changed\n")
		step().checkOutput(6, conflict)
	})
	t.Run("a shared directory", func(*testing.T) {
		const changed = "train.sh has changed since this request ID submitted shared-1"
		step := func(flags ...string) commandResult {
			l.env = []string{"PWD=" + l.dir}
			args := append([]string{"run", "--name", "shared", "--request-id", "two"}, flags...)
			return l.runCLI(append(args, "--", "sh", "train.sh")...)
		}
		checkout(0o644)
		step().checkOutput(0, "shared-1", "!uploaded", "!"+changed)
		step().checkOutput(0, "shared-1", "!"+changed)
		l.writeProjectFiles("train.sh", "echo edited\n")
		step().checkOutput(6, changed, "to run the edited files, use a new --request-id")
		l.writeProjectFiles("train.sh", "echo trained\n")
		step().checkOutput(0, "shared-1", "already submitted")
		checkout(0o644)
		step().checkOutput(0, "shared-1", "already submitted")
		l.writeProjectFiles("train.sh", "echo changed\n")
		step().checkOutput(6, conflict)
	})
	t.Run("the results of jobs are no edits", func(*testing.T) {
		step := func(id string) commandResult {
			l.env = []string{"PWD=" + l.dir}
			return l.runCLI("run", "--wait", "--name", id, "--request-id", id, "--", "sh", "-c", "cat rate >> "+id+".txt")
		}
		checkout(0o644)
		l.writeProjectFiles("rate", "1")
		l.writeProjectFiles("append.txt", "an earlier result")
		if err := os.Chmod(l.dir, 0o777); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(filepath.Join(l.dir, "append.txt"), 0o666); err != nil {
			t.Fatal(err)
		}
		step("append").checkOutput(0, "append-1")
		step("append").checkOutput(0, "append-1")
		step("create").checkOutput(0, "create-1")
		l.writeProjectFiles("later.txt", "the result of a later step")
		step("create").checkOutput(0, "create-1")
		l.writeProjectFiles("rate", "2")
		step("create").checkOutput(6, "has changed since this request ID submitted create-1")
	})
	for name, flag := range map[string]string{"explicit": "--workdir=" + l.dir, "large": "--code-limit=1"} {
		step := []string{"run", "--name", name, "--request-id", name, flag, "--", "true"}
		l.runCLI(step...).checkOutput(0, name+"-1")
		l.runCLI(step...).checkOutput(0, "already submitted")
		l.writeProjectFiles("train.sh", name)
		l.runCLI(step...).checkOutput(6, "train.sh has changed since this request ID submitted "+name+"-1")
	}
}

func TestRetriedRerunReturnsTheFirstRerun(t *testing.T) {
	l := startLaptop(t, 1)
	l.runCLI("run", "--wait", "--name", "step", "--workdir", "/", "--", "sh", "-c", `sleep "${SECONDS_TO_RUN:-0}"`).checkOutput(0)
	rerun := []string{"run", "--again", "step", "--request-id", "one", "-e", "SECONDS_TO_RUN=600"}
	l.runCLI(rerun...).checkOutput(0, "step-2")
	l.runCLI(rerun...).checkOutput(0, "step-2", "already submitted")
	l.runCLI("stop", "step-2").checkOutput(0)
	l.runCLI("wait", "step-2")
	l.runCLI("run", "--wait", "--again", "step-1", "--retries", "1").checkOutput(0, "step-3")
	l.runCLI(rerun...).checkOutput(0, "step-2", "already submitted")
	l.runCLI(append(rerun, "--retries", "2")...).checkOutput(6, "was already used to submit a different job, step-2")

	l.runCLI("run", "--wait", "--name", "shards", "--array", "2", "--workdir", "/", "--", "sh", "-c", `test -n "$FIXED"`).checkOutput(1)
	for range 2 {
		l.runCLI("run", "--wait", "--again", "shards_1", "--request-id", "two", "-e", "FIXED=1").checkOutput(0, "shards-2")
		l.runCLI("run", "--wait", "--again", "shards-1", "--request-id", "three", "-e", "FIXED=1").checkOutput(0, "shards-3")
	}
}

func TestRetryInTaskReturnsTheFirstJob(t *testing.T) {
	l := startLaptop(t, 1)
	l.runCLI("run", "--name", "box", "--may", "submit", "--workdir", "/", "--", "sleep", "600").checkOutput(0)
	wait.For(t, "the job to start", func() bool { return l.inShell("true").code == 0 })
	for _, flag := range []string{"--follow", "--wait", ""} {
		l.inShell("llmos run --name a --request-id a "+flag+" -- true").checkOutput(0, "a-1")
	}
	for _, flag := range []string{"", "--follow"} {
		l.inShell("llmos run --name b --request-id b "+flag+" -- true").checkOutput(0, "b-1")
		l.inShell("llmos run --again a --request-id c "+flag).checkOutput(0, "a-2")
	}
}
