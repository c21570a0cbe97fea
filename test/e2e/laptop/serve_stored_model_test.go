package laptop

import (
	"os"
	"testing"
)

// saveModelScript writes a model with the weights $2 into the directory $1.
const saveModelScript = `mkdir -p "$1" && echo {} > "$1/config.json" && echo "weights $2" > "$1/model.safetensors"`

func TestServeAcceptsOutputsArtifactsAndCheckpoints(t *testing.T) {
	if testing.Short() {
		t.Skip("the test rolls out a service several times")
	}
	if _, err := os.Stat("/usr/bin/python3"); err != nil {
		t.Skip("the system has no Python")
	}
	l := startLaptop(t, 1)
	l.writeProjectFiles("save.sh", saveModelScript)
	toolsDir := publicTempDir(t)
	writeFiles(t, toolsDir, "vllm", fakeEngineScript)
	serve := func(url string, want ...string) {
		t.Helper()
		l.runCLI("serve", "--env=PATH="+toolsDir, "--engine=vllm", url).checkOutput(0, want...)
	}

	const train = `echo "@llmos step=1 loss=$LLMOS_PARAM_LR" | tee log; sh save.sh out $LLMOS_PARAM_LR; sh save.sh out/checkpoint-1 early`
	l.runCLI("run", "--wait", "--name=tune", "--param=lr=0.1,0.2", "--parallel=1", "--save=log", "--save=out=chat:best", "--", "sh", "-c", train).checkOutput(0)
	serve("job://tune", "using the model in chat@1 from job tune-1_0", "revision 1")
	l.runCLI("logs", "chat").checkOutput(0, "--served-model-name chat", "weights 0.1")
	l.runCLI("why", "chat").checkOutput(0, "serving chat@1 from job tune-1_0")
	for _, url := range []string{"artifact://chat:best", "artifact://chat@1", "artifact://chat:1"} {
		serve(url, "chat@1", "revision 1")
	}
	serve("artifact://chat", "revision 2")
	l.runCLI("why", "chat").checkOutput(0, "serving chat@2 from job tune-1_1", "!chat@1")

	const checkpoint = `for step in 1 2; do sh save.sh $LLMOS_CHECKPOINT_DIR/.new $step; mv $LLMOS_CHECKPOINT_DIR/.new $LLMOS_CHECKPOINT_DIR/step-$step; done`
	l.writeProjectFiles("train.yaml", "name: train\nworkdir: .\ncheckpoint: {keep: 2}\ncommand: "+checkpoint+"\n")
	l.runCLI("run", "--wait", "train.yaml").checkOutput(0)
	serve("checkpoint://train", "at step 2")
	serve("checkpoint://train@2", "revision 1")
	l.runCLI("logs", "train-checkpoint").checkOutput(0, "weights 2")
	l.runCLI("why", "train-checkpoint").checkOutput(0, "from checkpoint train-")
	l.runCLI("serve", "job://train").checkOutput(2, "has no output", "--save PATH")
}

func TestServeRejectsContentWithoutModel(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("report.sh", "mkdir out; echo 1 > out/scores.csv; echo 2 > notes.txt")
	l.runCLI("run", "--wait", "--name=report", "--save=./out/", "--save=notes.txt", "--", "sh", "report.sh").checkOutput(0)
	l.runCLI("serve", "job://report").checkOutput(2, "report-out@1 contains no model; it contains scores.csv", "it contains notes.txt")
	l.runCLI("serve", "artifact://report-out").checkOutput(2, "it contains scores.csv", "config.json")
	l.runCLI("serve", "artifact://report-out:best").checkOutput(3, "there is no artifact version report-out:best")
	l.runCLI("serve", "checkpoint://report").checkOutput(3, "has no good checkpoint")
	l.runCLI("serve", "job://missing").checkOutput(3, "missing")
	for _, url := range []string{"job://", "job://report@1", "checkpoint://report:best", "model://report"} {
		l.runCLI("serve", url).checkOutput(2, "invalid model URL")
	}
	for _, value := range []string{"", "out=", "out=chat:", "out=chat@2", "../out"} {
		l.runCLI("run", "--save="+value, "--", "true").checkOutput(2, "--save")
	}
	l.runCLI("run", "--code=shared", "--param=lr=1,2", "--save=out", "--", "true").checkOutput(2, "share the working directory", "--code upload")
	l.runCLI("ps", "--all").checkOutput(0, "!find-engine")
}
