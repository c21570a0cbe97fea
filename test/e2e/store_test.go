package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fakes3"
	"llmos/test/harness/rig"
)

// saveShardScript is a task that prints the shard from which it resumes, and saves the next step.
const saveShardScript = `[ -z "$LLMOS_RESUME" ] || echo "resumed $(cat "$LLMOS_RESUME")"
step=$((${LLMOS_RESUME_STEP:-0} + 1))
echo "model" > model.bin
cd "$LLMOS_CHECKPOINT_DIR" && echo "shard $RANK of step $step" > .tmp && mv .tmp step-$step
`

// mustRunCombined runs an llmos command that must exit with code 0, and returns all of its output.
func mustRunCombined(t *testing.T, c *testCluster, args ...string) (output string) {
	t.Helper()
	s := runCLI(t, c, args...)
	if s.code != 0 {
		t.Fatalf("llmos %s returned %v, want exit code 0", strings.Join(args, " "), s)
	}
	return s.stdout + s.stderr
}

func writeTempFile(t *testing.T, name, text string) (filePath string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

func requireFileContent(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("%s has %q (%v), want %q", path, got, err, want)
	}
}

func TestNewClusterResumesJobFromBucket(t *testing.T) {
	skipIfShort(t)
	bucket := fakes3.NewBucket(t)
	queues := writeTempFile(t, "queues.yaml", "queues: [{name: vision, store: '"+bucket+"'}]\n")
	job := writeTempFile(t, "train.yaml", "name: train\nqueue: vision\ncount: 2\ncheckpoint: {ranks: each}\noutputs: [{artifact: model, path: model.bin}]\ncommand: |\n  "+
		strings.ReplaceAll(saveShardScript, "\n", "\n  "))
	first := startCluster(t, 1, 2, "")
	mustRunCombined(t, first, "queue", "apply", queues)
	mustRunCombined(t, first, "run", "--follow", job)
	first.WaitForOutput("has step 1 of job train-1", "checkpoints", "train")
	first.WaitForOutput(`"in_store":true`, "checkpoints", "-o", "json", "train") // both agents share a machine
	first.WaitForOutput("(stored)", "data", "ls", "--as-queue", "vision", "model")
	dest := t.TempDir()
	mustRunCombined(t, first, "checkpoints", "pull", "train", dest)
	requireFileContent(t, filepath.Join(dest, "rank-1", "step-1"), "shard 1 of step 1\n")
	first.Close()

	dest = t.TempDir()
	mustRunCombined(t, first, "checkpoints", "pull", "--store", bucket, "--store-queue", "vision", "train@1", dest)
	mustRunCombined(t, first, "data", "pull", "--store", bucket, "--as-queue", "vision", "model", dest)
	requireFileContent(t, filepath.Join(dest, "rank-0", "step-1"), "shard 0 of step 1\n")
	requireFileContent(t, filepath.Join(dest, "model.bin"), "model\n")

	second := startCluster(t, 1, 1, "")
	mustRunCombined(t, second, "queue", "apply", queues)
	if s := runCLI(t, second, "run", "--resume", "store:train@5", job); s.code == 0 || !strings.Contains(s.stderr, "has no checkpoint of job train with the number 5 in queue vision") {
		t.Errorf("llmos run --resume from a missing step returned %v, want a failure with \"has no checkpoint\"", s)
	}
	out := mustRunCombined(t, second, "run", "--follow", "--resume", "store:train", job)
	if !strings.Contains(out, "resumed shard 0 of step 1") || !strings.Contains(out, "resumed shard 1 of step 1") {
		t.Errorf("the resumed job printed %q, want shards 0 and 1 of step 1", out)
	}
	second.WaitForOutput("has step 2 of job train-1", "checkpoints", "train")
}

// TestJobOutlivesFailingStoreAndLastCopy starts with a store that does not exist. After the store
// has appeared, the only node with the job's checkpoint is lost.
func TestJobOutlivesFailingStoreAndLastCopy(t *testing.T) {
	skipIfShort(t)
	store := filepath.Join(t.TempDir(), "store")
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 2}, testTimeout)
	job := writeTempFile(t, "train.yaml", "name: train\nstore: "+store+"\nlost_after: 5s\ncheckpoint: {copies: 1}\ncommand: |\n  "+strings.ReplaceAll(saveShardScript, "\n", "\n  ")+"exec sleep 600\n")
	mustRunCombined(t, c, "run", job)
	failure := "cannot use the store's directory: stat " + store + ": no such file or directory (hint: create the directory, or mount its file system); llmos keeps the copies on the nodes and retries"
	c.WaitForOutput(failure, "why", "train")
	if out := mustRunCombined(t, c, "checkpoints", "train"); !strings.Contains(out, failure) || !strings.Contains(out, "good") {
		t.Errorf("llmos checkpoints printed %q, want the store's error and a good local copy", out)
	}
	if err := os.Mkdir(store, 0o700); err != nil {
		t.Fatal(err)
	}
	c.WaitForOutput("has step 1 of job train-1", "checkpoints", "train")
	for _, agent := range c.Agents {
		if agent.HasTask("train-1.e1.r0") {
			agent.KillHost()
		}
	}
	c.WaitForOutput("has step 2 of job train-1", "checkpoints", "train")
}

// TestStoreHasStepOnlyWithItsLaterChanges adds a file to a stored step while the store is unavailable.
func TestStoreHasStepOnlyWithItsLaterChanges(t *testing.T) {
	skipIfShort(t)
	store := t.TempDir()
	movedStore := filepath.Join(t.TempDir(), "store")
	c := startCluster(t, 1, 1, "")
	job := writeTempFile(t, "train.yaml", "name: train\nstore: "+store+`
checkpoint: {path: out}
command: |
  mkdir -p out && cd out
  echo weights > .tmp && mv .tmp step-1
  until [ -d `+movedStore+` ]; do sleep 0.05; done
  echo step-1 > latest
`)
	mustRunCombined(t, c, "run", job)
	c.WaitForOutput("has step 1 of job train-1", "checkpoints", "train")

	if err := os.Rename(store, movedStore); err != nil {
		t.Fatal(err)
	}
	mustRunCombined(t, c, "wait", "train")
	out := mustRunCombined(t, c, "checkpoints", "train")
	if strings.Contains(out, "has step 1") || !strings.Contains(out, "has only an earlier save of step 1") {
		t.Errorf("llmos checkpoints printed %q, want only an earlier save of step 1 in the store", out)
	}

	if err := os.Rename(movedStore, store); err != nil {
		t.Fatal(err)
	}
	c.WaitForOutput("has step 1 of job train-1", "checkpoints", "train")
	dest := t.TempDir()
	mustRunCombined(t, c, "checkpoints", "pull", "--tree", "--store", store, "train", dest)
	requireFileContent(t, filepath.Join(dest, "out", "latest"), "step-1\n")
}
