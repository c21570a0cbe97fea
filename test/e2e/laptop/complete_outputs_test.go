package laptop

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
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
hold: true
retries: 2
command: mkdir out; echo new >out/weights; ln -s /proc/version out/tokenizer; echo new >metrics
outputs: [{path: metrics, artifact: metrics}, {path: out, artifact: "model:best"}]
`, "late.yaml", `name: late
retries: 0
roles:
  - {name: writer, command: echo new >weights, outputs: [{path: weights, artifact: "model:best"}]}
  - {name: checker, command: sleep 600}
`)
	l.runCLI("data", "push", "old", "model:best").checkOutput(0)
	l.runCLI("run", "tune.yaml").checkOutput(0)
	l.runCLI("run", "--name", "next", "--after", "tune", "--input", "model:best", "--", "true").checkOutput(0)
	l.runCLI("update", "tune", "--release").checkOutput(0)
	l.WaitForJob("next", "no attempt", func(v *pb.JobView) bool { return v.Job.FinishedMs > 0 && v.Job.Epoch == 0 })
	l.WaitForJob("tune", "one attempt", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED && v.Job.Epoch == 1 })
	l.runCLI("why", "tune").checkOutput(0, "out/tokenizer: cannot follow the symbolic link", "llmos pull tune-1")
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

func TestUnstorableOutputOfAnotherRankNamesThatRanksFiles(t *testing.T) {
	l := startLaptop(t, 1)
	l.runCLI("run", "--wait", "--name", "tune", "-n", "2", "--save", "out=model", "--",
		"sh", "-c", "mkdir out; echo rank-$RANK >out/shard; test $RANK = 0 || ln -s /proc/version out/link").
		checkOutput(1, "for each rank: llmos pull --rank 1 tune-1")
	l.runCLI("pull", "--rank", "1", "tune-1", "saved").checkOutput(0)
	l.runProgram("", "cat", "saved/out/shard").checkOutput(0, "rank-1")
}

func TestOutputMergesTheFilesOfAllRanks(t *testing.T) {
	const shards = "mkdir -p out/sub; echo new-$RANK >out/sub/shard-$RANK; echo same >out/config"
	l := startLaptop(t, 2, "--devices", "2xH100-80GB")
	l.writeProjectFiles("out/sub/shard-0", "stale\n", "out/sub/shard-2", "stale\n", "out/gone/file", "stale\n")
	shared := filepath.Join(l.dir, "shared")
	l.runProgram("", "mkdir", "-m", "777", shared).checkOutput(0)
	all := []string{"shard-0:new-0", "shard-1:new-1", "shard-2:new-2", "config:same"}
	for _, job := range []struct {
		name, fields, ranks, script string
		want                        []string
	}{
		{"private", "retries: 0", "all", shards, all},
		{"uploaded", "code: upload", "all", "test $RANK != 0 || rm -r out/gone; " + shards, append(all, "!stale")},
		{"shared", "workdir: " + shared, "all", shards + "; echo rank-$RANK >>out/log", append(all, "rank-0", "rank-1", "rank-2")},
		{"last", "retries: 0", "all", "test $RANK != 2 || echo only >out", []string{"out:only"}},
		{"linked", "retries: 0", "all", shards + "; ln -s sub out/latest", all},
		{"first", "retries: 0", "first", "echo rank-$RANK >out", []string{"out:rank-0"}},
	} {
		const spec = "{name: %s, count: 3, resources: {gpus: 1}, command: '%s', %s, " +
			"outputs: [{path: out, artifact: '%[1]s:best', ranks: %[4]s}]}"
		l.writeProjectFiles("job.yaml", fmt.Sprintf(spec, job.name, job.script, job.fields, job.ranks))
		l.runCLI("run", "--wait", "job.yaml").checkOutput(0)
		dir := t.TempDir()
		l.runCLI("data", "pull", job.name+":best", dir).checkOutput(0)
		l.runProgram("", "grep", "-r", ".", dir).checkOutput(0, job.want...)
	}
}

func TestOutputKeepsTheFileOfEachRankThatWritesOnePath(t *testing.T) {
	l := startLaptop(t, 2)
	l.writeProjectFiles("out/log", "stale\n")
	for name, job := range map[string]struct {
		output, script string
		want           []string
	}{
		"all":    {"out", "echo rank-$RANK >out/log", []string{"out/log:rank-0", "out/log.rank-1:rank-1", "out/log.rank-2:rank-2"}},
		"others": {"out", "test $RANK = 0 || echo rank-$RANK >out/log", []string{"out/log:rank-1", "out/log.rank-2:rank-2", "!stale"}},
		"file":   {"net.pt", "echo rank-$RANK >net.pt", []string{"net.pt:rank-0", "net.pt.rank-1:rank-1", "net.pt.rank-2:rank-2"}},
	} {
		l.runCLI("run", "--wait", "--name", name, "-n", "3", "--save", job.output+"="+name, "--", "sh", "-c", job.script).
			checkOutput(0, "with a rank suffix")
		dir := t.TempDir()
		l.runCLI("data", "pull", name, dir).checkOutput(0)
		l.runProgram("", "grep", "-r", ".", dir).checkOutput(0, job.want...)
	}
	l.runCLI("run", "--follow", "--input", "file", "--", "sh", "-c", "cat $LLMOS_INPUTS/file/net.pt").checkOutput(0, "rank-0")
}

func TestOutputHasTheShardsThatOnlyTheirRanksRestored(t *testing.T) {
	l := startLaptop(t, 2)
	l.writeProjectFiles("train.sh", `test "$LLMOS_EPOCH" = 1 || exit 0
mkdir -p out/step-1
echo "shard $RANK" >out/step-1/shard-$RANK.dat
echo "@llmos checkpoint step=1 path=out/step-1"
exec sleep 600
`)
	for _, restore := range []string{"own", "all"} {
		const spec = "{name: %s, count: 2, code: upload, command: sh train.sh, checkpoint: {path: out, ranks: each, restore: %[1]s}, " +
			"outputs: [{path: out, artifact: %[1]s}]}"
		l.writeProjectFiles("job.yaml", fmt.Sprintf(spec, restore))
		l.runCLI("run", "job.yaml").checkOutput(0)
		l.WaitForJob(restore, "a checkpoint", func(v *pb.JobView) bool { return v.Job.SavedStep == 1 })
		l.runCLI("update", restore, "--requeue").checkOutput(0)
		l.runCLI("wait", restore).checkOutput(0)
		dir := t.TempDir()
		l.runCLI("data", "pull", restore, dir).checkOutput(0)
		l.runProgram("", "grep", "-r", ".", dir).checkOutput(0, "shard-0.dat:shard 0", "shard-1.dat:shard 1", "!.rank-")
	}
}

func TestOutputHasTheRestoredVersionOfEachRank(t *testing.T) {
	l := startLaptop(t, 2)
	l.writeProjectFiles("train.sh", `set -e
if [ "$LLMOS_EPOCH" = 3 ]; then
	test $RANK != 1 || echo rewritten >out/step-1/shard-0.dat
	exit
fi
step=out/step-$LLMOS_EPOCH
mkdir -p $step
echo "state $RANK" >$step/rng.dat
echo "shard $RANK" >$step/shard-$RANK.dat
echo same >$step/config.dat
echo "@llmos checkpoint step=$LLMOS_EPOCH path=$step"
exec sleep 600
`, "job.yaml", `{name: train, count: 2, code: upload, command: sh train.sh, checkpoint: {path: out, ranks: each, restore: all},
outputs: [{path: out, artifact: model}]}`)
	l.runCLI("run", "job.yaml").checkOutput(0)
	for _, step := range []int64{1, 2} {
		l.WaitForJob("train", "a checkpoint", func(v *pb.JobView) bool { return v.Job.SavedStep == step })
		l.runCLI("update", "train", "--requeue").checkOutput(0)
	}
	l.runCLI("wait", "train").checkOutput(0)
	l.runCLI("data", "pull", "model", "got").checkOutput(0)
	l.runProgram("", "grep", "-r", ".", "got").checkOutput(0,
		"step-1/rng.dat:state 0", "step-1/rng.dat.rank-1:state 1", "step-2/rng.dat:state 0", "step-2/rng.dat.rank-1:state 1",
		"step-1/shard-0.dat:rewritten", "step-2/shard-1.dat:shard 1", "!0.dat.rank-", "!1.dat.rank-", "!config.dat.rank-")
}

func TestStoppedJobPublishesNoOutputOfItsFirstRank(t *testing.T) {
	l := startLaptop(t, 2)
	l.runCLI("run", "--name", "late", "-n", "2", "--save", "out=model", "--",
		"sh", "-c", "test $RANK = 0 || exec sleep 600; echo weights >out; echo written").checkOutput(0)
	l.WaitForLog("late", "written")
	l.runCLI("stop", "late").checkOutput(0)
	l.runCLI("wait", "late")
	l.runCLI("pull", "late", "saved").checkOutput(0)
	l.runProgram("", "cat", "saved/out").checkOutput(0, "weights")
	l.runCLI("data", "ls").checkOutput(0, "!model")
}

func TestInputOmitsNoDependency(t *testing.T) {
	l := startLaptop(t, 1)
	write := func(name string, flags ...string) {
		args := append([]string{"run", "--wait", "--name", name, "--save", "out=data"}, flags...)
		l.runCLI(append(args, "--", "sh", "-c", "echo "+name+" >out")...).checkOutput(0)
	}
	write("books")
	write("web")
	write("cleaned", "--after", "web", "--input", "data")
	read := func(first, second string) commandResult {
		return l.runCLI("run", "--wait", "--after", first, "--after", second, "--input", "data", "--",
			"sh", "-c", "cat $LLMOS_INPUTS/data/out")
	}
	read("web", "cleaned").checkOutput(0)
	read("books", "web").
		checkOutput(6, "input data would omit the output of job books-1, because job web-1 published the same artifact")
}

// startWaitingMerge runs a job with one task on each node, and returns the agents by rank when the program of rank 0 has
// exited. In the first attempt, the other ranks ignore the stop signal and run until the file release exists.
func startWaitingMerge(t *testing.T, nodes int) (l *laptop, release string, agents []*rig.Process) {
	l = startLaptop(t, nodes, "--cpu", "1")
	release = filepath.Join(publicTempDir(t), "release")
	l.writeProjectFiles("train.sh", `trap '' TERM
mkdir out
echo "attempt $LLMOS_EPOCH" >out/shard-$RANK
echo "rank $RANK has written"
while [ "$RANK" != 0 ] && [ "$LLMOS_EPOCH" = 1 ] && [ ! -e "$1" ]; do sleep 0.1; done
`)
	l.runCLI("run", "--name", "train", "-n", fmt.Sprint(nodes), "--cpu", "1", "--save", "out=model", "--", "sh", "train.sh", release).
		checkOutput(0)
	for rank := range nodes {
		l.WaitForLog("train", fmt.Sprintf("rank %d has written", rank))
		task := fmt.Sprintf("train-1.e1.r%d", rank)
		agents = append(agents, l.Agents[slices.IndexFunc(l.Agents, func(p *rig.Process) bool { return p.HasTask(task) })])
	}
	return l, release, agents
}

func TestMergeContinuesAfterRestartOfFirstAgent(t *testing.T) {
	l, release, agents := startWaitingMerge(t, 2)
	agents[0].Kill()
	l.Must(agents[0].Start())
	writeFiles(t, filepath.Dir(release), filepath.Base(release), "")
	l.runCLI("wait", "train").checkOutput(0)
	l.runCLI("data", "pull", "model", "got").checkOutput(0)
	l.runProgram("", "grep", "-r", ".", "got").checkOutput(0, "shard-0:attempt 1", "shard-1:attempt 1")
}

func TestMergeEndsWhenNodeIsLostDuringStop(t *testing.T) {
	l, _, agents := startWaitingMerge(t, 2)
	l.runCLI("update", "train", "--requeue").checkOutput(0)
	agents[1].KillHost()
	l.WaitForJob("train", "the end of the attempt", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_PENDING })
}
