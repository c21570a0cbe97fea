package laptop

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// partJob is a job whose rank 1 has stored its part of an output. Rank 0 is running on another node.
type partJob struct {
	*laptop
	agent *rig.Process // of rank 1
	gate  string       // rank 0 exits with the code in this file
}

func startPartJob(t *testing.T, output, retries string) partJob {
	t.Helper()
	j := partJob{laptop: startLaptop(t, 2, "--devices", "1xH100-80GB"), gate: filepath.Join(publicTempDir(t), "code")}
	j.writeProjectFiles("train.sh", `mkdir $1
echo rank-$RANK >$1/shard-$RANK
test $RANK$LLMOS_EPOCH = 01 || exit 0
until test -s $2; do sleep 0.05; done
exit $(cat $2)
`)
	j.runCLI("run", "--name", "tune", "-n", "2", "--gpus", "1", "--retries", retries, "--save", output+"=model", "--",
		"sh", "train.sh", output, j.gate).checkOutput(0)
	j.WaitForJob("tune", "the success of rank 1", func(v *pb.JobView) bool {
		return slices.ContainsFunc(v.Tasks, func(task *pb.Task) bool { return task.State == pb.TaskState_TASK_STATE_SUCCEEDED })
	})
	j.agent = j.Agents[slices.IndexFunc(j.Agents, func(p *rig.Process) bool { return p.HasTask("tune-1.e1.r1") })]
	j.WaitForStdout("the unstored files of 1 task (tune-1.e1.r1)", "nodes", j.agent.Name)
	return j
}

func (j partJob) endFirstRank(code string) {
	writeFiles(j.T, filepath.Dir(j.gate), filepath.Base(j.gate), code)
}

func (j partJob) isCopy() bool {
	return exec.HasOnlyStoredFiles(filepath.Join(j.agent.DataDir, "tasks", "tune-1.e1.r1"))
}

// waitForRelease waits until the node of rank 1 has confirmed all merges, and reports no unstored files.
func (j partJob) waitForRelease() {
	j.T.Helper()
	wait.For(j.T, "a node without unstored files", func() bool {
		record := j.MustRun("nodes", j.agent.Name, "-o", "json")
		return !strings.Contains(record, "tune-1.e1.r1")
	})
}

func TestUnmergedPartPreventsTheRemovalOfItsNode(t *testing.T) {
	j := startPartJob(t, ".out", "0")
	j.endFirstRank("3")
	j.runCLI("wait", "tune").checkOutput(3)
	j.agent.Kill()
	j.runCLI("nodes", "rm", j.agent.Name).checkOutput(6, "would lose the unstored files of 1 task (tune-1.e1.r1)")
	j.Must(j.agent.Start())
	dir := t.TempDir()
	wait.For(t, "the download", func() bool { return j.runCLI("pull", "--rank", "1", "tune-1", dir).code == 0 })
	j.runProgram("", "cat", filepath.Join(dir, ".out/shard-1")).checkOutput(0, "rank-1")
	if j.isCopy() {
		t.Error("HasOnlyStoredFiles() = true for an unmerged part, want false")
	}
}

func TestMergedPartBecomesACopyAfterItsAgentReturns(t *testing.T) {
	j := startPartJob(t, "out", "0")
	j.runCLI("drain", j.agent.Name).checkOutput(0)
	wait.For(t, "a copy of the part", func() bool { return !strings.Contains(j.MustRun("nodes", j.agent.Name), "artifact version") })
	j.agent.Kill()
	j.endFirstRank("0")
	j.runCLI("wait", "tune").checkOutput(0)
	j.Must(j.agent.Start())
	j.waitForRelease()
	if !j.isCopy() {
		t.Error("HasOnlyStoredFiles() = false for a merged part, want true")
	}
}

func TestSuccessfulRetryReleasesTheEarlierPart(t *testing.T) {
	j := startPartJob(t, "out", "1")
	j.endFirstRank("3")
	j.runCLI("wait", "tune").checkOutput(0)
	j.waitForRelease()
	if j.isCopy() {
		t.Error("HasOnlyStoredFiles() = true for the part of an earlier attempt, want false")
	}
}
