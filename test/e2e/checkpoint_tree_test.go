package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

// saveTreeScript is a task that prints the files that it finds, and adds its shard to a new save.
// Rank 0 also writes a pointer file.
const saveTreeScript = `mkdir -p out && cd out
echo "rank $RANK finds" $(find . -type f | sort) "end"
step=$((${LLMOS_RESUME_STEP:-0} + 1))
mkdir .tmp && echo "shard $RANK of step $step" > .tmp/shard$RANK.dat && mv .tmp step-$step
[ "$RANK" != 0 ] || echo step-$step > latest
`

func writeTreeCheckpointJobFile(t *testing.T, fields string) (filePath string) {
	t.Helper()
	return writeTempFile(t, "train.yaml", "name: train\n"+fields+"\ncommand: |\n  "+strings.ReplaceAll(saveTreeScript, "\n", "\n  "))
}

func requireOutputLines(t *testing.T, output string, lines ...string) {
	t.Helper()
	for _, line := range lines {
		if !strings.Contains(output, line) {
			t.Errorf("the command printed %q, want text that contains %q", output, line)
		}
	}
}

func TestGangResumesFromWholeDirectory(t *testing.T) {
	skipIfShort(t)
	const all = "./latest ./step-1/shard0.dat ./step-1/shard1.dat end"
	store := t.TempDir()
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 2, NoSharedDir: true}, testTimeout)
	job := writeTreeCheckpointJobFile(t, "count: 2\nstore: "+store+"\ncheckpoint: {path: out, ranks: each}")
	mustRunCombined(t, c, "run", "--follow", job)
	c.WaitForOutput("has step 1 of job train-1", "checkpoints", "train-1")

	t.Run("pull", func(t *testing.T) {
		for _, source := range [][]string{{"train-1"}, {"--store", store, "train-1"}} {
			save, tree := t.TempDir(), t.TempDir()
			mustRunCombined(t, c, append(append([]string{"checkpoints", "pull"}, source...), save)...)
			requireFileContent(t, filepath.Join(save, "rank-1", "step-1", "shard1.dat"), "shard 1 of step 1\n")
			mustRunCombined(t, c, append(append([]string{"checkpoints", "pull", "--tree"}, source...), tree)...)
			requireFileContent(t, filepath.Join(tree, "out", "latest"), "step-1\n")
			requireFileContent(t, filepath.Join(tree, "out", "step-1", "shard1.dat"), "shard 1 of step 1\n")
		}
	})
	t.Run("pull joins shards", func(t *testing.T) {
		sharded := writeTempFile(t, "dcp.yaml", "name: dcp\ncount: 2\ncheckpoint: {path: out}\ncommand: |\n"+
			"  mkdir -p out/step-5 && cd out/step-5 && echo $RANK > __${RANK}_0.distcp\n  [ $RANK = 1 ] || echo index > .metadata\n")
		mustRunCombined(t, c, "run", "--follow", sharded)
		dest := t.TempDir()
		mustRunCombined(t, c, "checkpoints", "pull", "dcp@5", dest)
		requireFileContent(t, filepath.Join(dest, "step-5", ".metadata"), "index\n")
		requireFileContent(t, filepath.Join(dest, "step-5", "__1_0.distcp"), "1\n")
	})
	t.Run("input", func(t *testing.T) {
		reader := writeTempFile(t, "read.yaml", "inputs: [train-1@1]\ncommand: find -L \"$LLMOS_INPUTS\" -name '*.dat' -exec cat {} +\n")
		requireOutputLines(t, mustRunCombined(t, c, "run", "--follow", reader), "shard 0 of step 1", "shard 1 of step 1")
	})
	for _, test := range []struct {
		name, fields, source string
		want                 []string
	}{
		{"all", "count: 2\ncheckpoint: {path: out, restore: all}", "train-1", []string{"rank 0 finds " + all, "rank 1 finds " + all}},
		{"own", "count: 2\ncheckpoint: {path: out, restore: own}", "train-1",
			[]string{"rank 0 finds ./latest ./step-1/shard0.dat end", "rank 1 finds ./step-1/shard1.dat end"}},
		{"own with fewer ranks", "checkpoint: {path: out, restore: own}", "train-1", []string{"rank 0 finds " + all}},
		{"memory", "count: 2\ncheckpoint: {path: out, memory: 30s}", "train-1", []string{"rank 1 finds ./step-1/shard1.dat end"}},
		{"memory and all", "count: 2\ncheckpoint: {path: out, memory: 30s, restore: all}", "train-1", []string{"rank 1 finds " + all}},
		{"store", "count: 3\nstore: " + store + "\ncheckpoint: {path: out}", "store:train-1", []string{"rank 0 finds " + all, "rank 2 finds " + all}},
	} {
		t.Run(test.name, func(t *testing.T) {
			requireOutputLines(t, mustRunCombined(t, c, "run", "--follow", "--resume", test.source, writeTreeCheckpointJobFile(t, test.fields)), test.want...)
		})
	}
}

func TestUnstorableDirectoryIsReportedWhileTheJobRuns(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "")
	job := writeTempFile(t, "train.yaml", "name: train\ncheckpoint: {path: out}\ncommand: |\n"+
		"  echo weights > other.pt && echo '@llmos checkpoint step=1 path=other.pt'\n  exec sleep 600\n")
	mustRunCombined(t, c, "run", job)
	c.WaitForOutput("good", "checkpoints", "train")
	requireOutputLines(t, mustRunCombined(t, c, "why", "train"), "stores only single checkpoints")
	requireOutputLines(t, mustRunCombined(t, c, "checkpoints", "train"), "other.pt, which is not a file or directory in checkpoint.path")
}

func TestResumeLeavesLaterSavesOfAnotherJobAlone(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "")
	dir := t.TempDir()
	job := writeTreeCheckpointJobFile(t, "workdir: "+dir+"\nretries: 1\ncheckpoint: {path: out}")
	mustRunCombined(t, c, "run", "--follow", job)
	mustRunCombined(t, c, "run", "--follow", "--resume", "train-1", job)
	for range 2 { // a failed restore must not change what the next attempt or job does
		if s := runCLI(t, c, "run", "--follow", "--resume", "train-1", job); s.code == 0 || !strings.Contains(s.stderr, "later checkpoints of another job") {
			t.Errorf("llmos run --resume returned %v, want a failure that names the later checkpoints of another job", s)
		}
	}
	requireFileContent(t, filepath.Join(dir, "out", "step-2", "shard0.dat"), "shard 0 of step 2\n")
}
