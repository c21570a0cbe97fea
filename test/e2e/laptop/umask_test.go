package laptop

import (
	"testing"

	"llmos/test/harness/wait"
)

func TestTasksGetTheSubmittersUmask(t *testing.T) {
	l := startLaptop(t, 1)
	withUmask := func(mask string, args ...string) commandResult {
		return l.runProgram("", "sh", append([]string{"-c", "umask " + mask + `; exec "$LLMOS_PROGRAM" "$@"`, "sh"}, args...)...)
	}
	l.writeProjectFiles("write.sh", "mkdir out; echo weights >out/model; stat -c 'mode %a' out/model\n")
	write := []string{"run", "--follow", "--request-id", "one", "--save", "out=model", "--", "sh", "write.sh"}
	withUmask("077", write...).checkOutput(0, "mode 600")
	withUmask("002", write...).checkOutput(0, "write-1", "!write-2")
	withUmask("022", "run", "--follow", "--input", "model", "--", "sh", "-c", `umask; cat "$LLMOS_INPUTS/model/model"`).
		checkOutput(0, "0022", "weights")
	withUmask("022", "run", "--follow", "--again", "write-1").checkOutput(0, "mode 644")
	withUmask("027", "run", "--follow", "--again", "write-2").checkOutput(0, "mode 640")

	withUmask("007", "run", "--name", "box", "--", "sleep", "600").checkOutput(0)
	wait.For(t, "the job to start", func() bool { return l.inShell("true").code == 0 })
	l.inShell("umask").checkOutput(0, "0007")
}
