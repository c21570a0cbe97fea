package laptop

import (
	"os"
	"path/filepath"
	"testing"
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
		step := func() commandResult {
			l.env = []string{"PWD=" + l.dir}
			return l.runCLI("run", "--name", "shared", "--request-id", "two", "--", "sh", "train.sh")
		}
		checkout(0o644)
		step().checkOutput(0, "shared-1", "!uploaded")
		l.writeProjectFiles("result", "written by the job")
		step().checkOutput(0, "shared-1", "already submitted")
		checkout(0o644)
		step().checkOutput(0, "shared-1", "already submitted")
		l.writeProjectFiles("train.sh", "echo changed\n")
		step().checkOutput(6, conflict)
	})
}
