package laptop

import (
	"fmt"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// waitForAttempt waits until an attempt of a job runs, and returns the ID of its node.
func (l *laptop) waitForAttempt(job string, epoch uint64) string {
	view := l.WaitForJob(job, "a running attempt", func(v *pb.JobView) bool {
		return v.GetAttempt().GetEpoch() == epoch && v.GetAttempt().GetRunningMs() > 0
	})
	return view.Tasks[0].NodeId
}

func TestShellKeepsItsEditsAcrossAttemptsAndJobs(t *testing.T) {
	l := startLaptop(t, 2, "--devices", "1xH100-80GB")
	l.writeProjectFiles("code.txt", "original\n", "old/gone.txt", "x", "lib/same.txt", "same\n", "data", "x", "a.cfg", "1", "b.cfg", "2")
	l.runCLI("config", "set", "min_run=off").checkOutput(0)
	l.runCLI("shell", "--keep", "--name", "box", "--gpus", "1", "--", "sh", "-ec",
		"echo one >code.txt; rm -r old; echo hidden >.rc; mkdir empty; ln -s /bin/sh lib/sh; chmod 700 lib/same.txt; "+
			"mkdir -m 700 .ssh; echo key >.ssh/id; chmod 750 lib; rm data; mkdir data; touch -r a.cfg b.cfg; mv b.cfg a.cfg").checkOutput(0)
	const check = "test $(stat -c %a .ssh) = 700; test $(stat -c %a lib) = 750; " +
		"test -d data; grep -q 2 a.cfg; test ! -e old; test -x lib/sh; test -x lib/same.txt; test -w empty; cat .rc lib/same.txt code.txt; "

	l.runCLI("run", "--wait", "--priority", "high", "-n", "2", "--gpus", "1", "--", "true").checkOutput(0)
	second := l.waitForAttempt("box", 2)
	l.runCLI("exec", "-n", "box", "--", "sh", "-ec", check+"echo two >>code.txt").checkOutput(0, "hidden\nsame\none\n")

	l.runCLI("drain", "--now", second).checkOutput(0)
	third := l.waitForAttempt("box", 3)
	l.runCLI("exec", "-n", "box", "--", "sh", "-ec", check+"echo three >>code.txt").checkOutput(0, "hidden\nsame\none\ntwo\n")

	l.runCLI("stop", "box").checkOutput(0)
	l.runCLI("drain", "--undo", second).checkOutput(0)
	l.runCLI("drain", third).checkOutput(0)
	l.runCLI("shell", "--continue", "box", "--", "sh", "-ec", check+"rm .rc").checkOutput(0, "one", "two", "three")

	l.runCLI("wait", "box")
	l.runCLI("run", "--continue", "box").checkOutput(0)
	l.waitForAttempt("box-3", 1)
	l.runCLI("exec", "-n", "box", "--", "sh", "-ec", "test ! -e .rc; cat code.txt").checkOutput(0, "one\ntwo\nthree\n")
	l.runCLI("notebook", "--continue", "true-1").checkOutput(2, "job true-1 is not a shell or a notebook")
	l.runCLI("data", "ls").checkOutput(0, "!written")
	l.runCLI("data", "ls", "--internal").checkOutput(0, "written files of box-1")
}

func TestShellFetchesItsFilesOnNodeWithoutCopy(t *testing.T) {
	l := startLaptop(t, 2, "--devices", "1xH100-80GB")
	l.writeProjectFiles("notes.txt", "original\n")
	l.runCLI("config", "set", "min_run=off").checkOutput(0)
	l.runCLI("shell", "--keep", "--name", "box", "--gpus", "1", "--", "sh", "-c", "echo edited >notes.txt").checkOutput(0)
	l.runCLI("run", "--name", "urgent", "--priority", "high", "-n", "2", "--gpus", "1", "--", "sleep", "600").checkOutput(0)
	l.waitForAttempt("urgent", 1)
	_, err := l.AddAgent(l.Ctx, len(l.Agents))
	l.Must(err)
	l.waitForAttempt("box", 2)
	l.runCLI("exec", "-n", "box", "--", "cat", "notes.txt").checkOutput(0, "edited\n")
}

func TestPullCoversEveryAttemptAndOutlivesTheNode(t *testing.T) {
	l := startLaptop(t, 2)
	l.writeProjectFiles("job.yaml", `name: job
retries: 1
command: |
  echo $LLMOS_EPOCH | tee last only-$LLMOS_EPOCH
  test $LLMOS_EPOCH = 2 || { mkdir kind; echo 1 >kind/x; exit 1; }
  echo file >kind
  echo waiting; exec sleep 600
`)
	l.runCLI("run", "job.yaml").checkOutput(0)
	node := l.waitForAttempt("job", 2)
	l.WaitForLog("job", "waiting")
	pull := func(dir string, flags ...string) commandResult {
		l.runCLI(append([]string{"pull", "job", dir}, flags...)...).checkOutput(0)
		return l.runProgram("", "grep", "-r", ".", dir)
	}
	pull("running").checkOutput(0, "kind:file", "last:2", "only-1:1", "only-2:2")
	pull("first", "--attempt", "1").checkOutput(0, "last:1", "!only-2")
	l.runCLI("pull", "--attempt", "3", "job").checkOutput(3, "job job-1 has no attempt 3 with rank 0")

	l.runCLI("exec", "-n", "job", "--", "truncate", "-s", "300M", "large").checkOutput(0)
	l.runCLI("stop", "job").checkOutput(0)
	l.runCLI("wait", "job")
	l.runCLI("why", "job").checkOutput(0, "1 written file (300 MiB) is only on node", "declare an output, or run: llmos pull --rank 0 job-1")
	l.runCLI("drain", node).checkOutput(0)
	l.WaitForOutput("the drain is complete", "nodes")
	l.runCLI("nodes", "rm", "--revoke", node).checkOutput(6, "would lose the unstored files of 1 task (job-1.e2.r0)")
	l.runCLI("nodes", "rm", "--revoke", "--force", node).checkOutput(0)
	l.runCLI("pull", "job", "moved").checkOutput(5, "moved lacks some files that job-1 wrote")
	l.runProgram("", "grep", "-r", ".", "moved").checkOutput(0, "last:2", "only-1:1", "only-2:2", "!large")
}

func TestMissingOutputKeepsTheFilesAndIsNotRetried(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("train.yaml", "{command: echo weights >.model, retries: 2, outputs: [{path: modle, artifact: model}]}")
	l.runCLI("run", "--wait", "train.yaml").checkOutput(1)
	l.WaitForJob("train", "one attempt", func(v *pb.JobView) bool { return v.Job.Epoch == 1 })
	l.runCLI("why", "train").checkOutput(0, "to download the files that the job wrote, run: llmos pull train-1")
	l.runCLI("pull", "train", "saved").checkOutput(0)
	l.runProgram("", "cat", "saved/.model").checkOutput(0, "weights")
}

func TestResultsStayUntilRetentionEndsThem(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("job.yaml", "{command: echo result >small; truncate -s 300M model, resources: {disk: 1Mi}}")
	l.runCLI("run", "--wait", "job.yaml").checkOutput(0, "1 written file (300 MiB) is only on node")
	l.runCLI("pull", "job", "saved").checkOutput(0)
	l.runProgram("", "ls", "saved").checkOutput(0, "small", "model")

	l.runCLI("config", "set", "scheduler.checkpoint_retention=1ms").checkOutput(0)
	l.WaitForOutput("llmos deleted the stored written files, because scheduler.checkpoint_retention ended", "why", "job")
	l.runCLI("pull", "job", "late").checkOutput(3, "job job-1 has no files to download", "scheduler.checkpoint_retention ended")
}

func TestUnstoredFilesInCheckpointDirAreWrittenFiles(t *testing.T) {
	// final.pt looks like a truncated pickle, so no checkpoint contains it.
	const notes = "mkdir -p $D; echo notes >$D/notes.txt; echo c >$D/final.pt"
	const saves = "mkdir -p out; for i in 1 2 3; do mkdir out/.tmp; echo $i >out/.tmp/w.bin; mv out/.tmp out/step-$i; done; echo r >result"
	const outside = "mkdir -p out other; echo notes >out/notes.txt; echo w >other/step-1; echo @llmos checkpoint step=1 path=other/step-1"
	for _, job := range []struct {
		name, fields, script string
		want                 []string
	}{
		{"private", "checkpoint: {path: out}", "D=out; " + notes, []string{"out/notes.txt", "out/final.pt"}},
		{"uploaded", "code: upload, checkpoint: {path: out}", "D=out; " + notes, []string{"out/notes.txt", "out/final.pt"}},
		{"default", "code: upload, checkpoint: {keep: 2}", "D=$LLMOS_CHECKPOINT_DIR; " + notes, []string{"checkpoints/final.pt"}},
		{"stored", "code: upload, checkpoint: {path: out, keep: 1}", saves, []string{"result", "!step-"}},
		{"entries", "checkpoint: {path: out}", outside, []string{"out/notes.txt", "!step-"}},
	} {
		t.Run(job.name, func(t *testing.T) {
			l := startLaptop(t, 2)
			l.writeProjectFiles("job.yaml", "{name: job, command: '"+job.script+"', "+job.fields+"}")
			l.runCLI("run", "--wait", "job.yaml").checkOutput(0)
			node := l.WaitForJob("job", "a task", func(v *pb.JobView) bool { return len(v.Tasks) > 0 }).Tasks[0].NodeId
			l.runCLI("why", "job").checkOutput(0, "!only on node")
			l.runCLI("drain", node).checkOutput(0)
			wait.For(t, "the copies", func() bool { return !strings.Contains(l.runCLI("nodes").stdout, "must still be copied") })
			l.runCLI("nodes", "rm", "--revoke", node).checkOutput(0)
			l.runCLI("pull", "job", "saved").checkOutput(0)
			l.runProgram("", "find", "saved", "-type", "f").checkOutput(0, job.want...)
		})
	}
}

func TestShellResumesDespiteItsUnfinishedSave(t *testing.T) {
	l := startLaptop(t, 1)
	l.runCLI("shell", "--name", "box", "--checkpoint-path", "out", "--", "sh", "-ec",
		"mkdir -p out; echo model >out/.tmp; mv out/.tmp out/step-1.pt; echo c >out/step-2.pt").checkOutput(0)
	l.runCLI("wait", "box")
	l.runCLI("shell", "--continue", "box", "--resume", "box", "--", "ls", "out").checkOutput(0, "step-1", "!step-2", "!stored no files")
}

func TestPullOmitsEarlierVersionOfOutput(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("job.yaml", `
retries: 1
outputs: [{path: model, artifact: model}]
command: |
  echo $LLMOS_EPOCH >result-$LLMOS_EPOCH
  echo $LLMOS_EPOCH >model
  test $LLMOS_EPOCH = 2
`)
	l.runCLI("run", "--wait", "job.yaml").checkOutput(0)
	l.runCLI("pull", "job", "all").checkOutput(0)
	l.runProgram("", "grep", "-r", ".", "all").checkOutput(0, "result-1:1", "result-2:2", "!model")
	l.runCLI("pull", "--attempt", "1", "job", "first").checkOutput(0)
	l.runProgram("", "grep", "-r", ".", "first").checkOutput(0, "model:1")
}

func TestRenamedCheckpointDirectoryInMemoryKeepsItsFiles(t *testing.T) {
	l := startLaptop(t, 1)
	const job = "{name: %s, checkpoint: {path: out, memory: 1s}, outputs: [{path: final, artifact: model}], command: 'echo text >out/notes.txt; mv out final; exit %d'}"
	l.writeProjectFiles("fails.yaml", fmt.Sprintf(job, "fails", 1), "succeeds.yaml", fmt.Sprintf(job, "succeeds", 0))
	l.runCLI("run", "--wait", "fails.yaml").checkOutput(1)
	l.runCLI("pull", "fails", "files").checkOutput(0)
	l.runCLI("run", "--wait", "succeeds.yaml").checkOutput(0)
	l.runCLI("data", "pull", "model", "output").checkOutput(0)
	l.runProgram("", "grep", "-r", ".", "files", "output").checkOutput(0, "files/final/notes.txt:text", "output/final/notes.txt:text")
}
