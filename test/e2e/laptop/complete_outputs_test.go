package laptop

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestOutputHasCopiesOfLinkedFiles(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("base/tokenizer.json", "tokens\n", "base/extra/vocab.txt", "words\n", "tune.sh", `set -e
mkdir -p real/step-1 blobs snapshot
ln -s real out
echo weights >out/step-1/model.bin
ln -s step-1 out/latest
ln -s "$LLMOS_INPUTS/base/tokenizer.json" "$LLMOS_INPUTS/base/extra" out/
echo blob >blobs/1
ln -s ../blobs/1 snapshot/config.json
ln -s "$PWD/snapshot" out/hub
ln -s /etc/passwd out/host
`)
	l.runCLI("data", "push", "base", "base").checkOutput(0)
	l.runCLI("run", "--wait", "--input", "base", "--save", "out=model:best", "--", "sh", "tune.sh").checkOutput(0)
	l.runCLI("data", "pull", "model:best", "got").checkOutput(0)
	l.runProgram("", "grep", "-r", ".", "got").
		checkOutput(0, "tokenizer.json:tokens", "extra/vocab.txt:words", "hub/config.json:blob", "step-1/model.bin:weights", "host:root:")
	l.runProgram("", "find", "got", "-type", "l", "-printf", "[%f %l]").checkOutput(0, "[latest step-1]", "!][")
}

func TestUnstorableOutputFailsTheJobAndMovesNoTag(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("old/weights", "old\n", "tune.yaml", `name: tune
retries: 2
command: mkdir out; echo new >out/weights; ln -s /no/such/file out/tokenizer; echo new >metrics
outputs: [{path: metrics, artifact: metrics}, {path: out, artifact: "model:best"}]
`, "late.yaml", `name: late
retries: 0
roles:
  - {name: writer, command: echo new >weights, outputs: [{path: weights, artifact: "model:best"}]}
  - {name: checker, command: sleep 600}
`)
	l.runCLI("data", "push", "old", "model:best").checkOutput(0)
	l.runCLI("run", "tune.yaml").checkOutput(0)
	l.runCLI("run", "--wait", "--name", "next", "--after", "tune", "--input", "model:best", "--", "true")
	l.WaitForJob("next", "no attempt", func(v *pb.JobView) bool { return v.Job.FinishedMs > 0 && v.Job.Epoch == 0 })
	l.WaitForJob("tune", "one attempt", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED && v.Job.Epoch == 1 })
	l.runCLI("why", "tune").checkOutput(0, "cannot follow the symbolic link out/tokenizer: no such file or directory", "llmos pull tune-1")
	l.runCLI("data", "ls").checkOutput(0, "!metrics")
	l.runCLI("pull", "tune", "saved").checkOutput(0)
	l.runProgram("", "grep", "-r", ".", "saved").checkOutput(0, "out/weights:new", "metrics:new")

	l.runCLI("run", "late.yaml").checkOutput(0)
	l.WaitForOutput("late-1", "data", "ls", "model")
	l.runCLI("stop", "late").checkOutput(0)
	l.runCLI("wait", "late")
	l.runCLI("data", "pull", "model:best", "best").checkOutput(0)
	l.runProgram("", "grep", "-r", ".", "best").checkOutput(0, "weights:old")
}
