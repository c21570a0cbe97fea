package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/fakes3"
	"llmos/test/rig"
)

// saveShard is a task that prints the shard from which it resumes, and saves the next step.
const saveShard = `[ -z "$LLMOS_RESUME" ] || echo "resumed $(cat "$LLMOS_RESUME")"
step=$((${LLMOS_RESUME_STEP:-0} + 1))
echo "model" > model.bin
cd "$LLMOS_CHECKPOINT_DIR" && echo "shard $RANK of step $step" > .tmp && mv .tmp step-$step
`

// succeeds runs an llmos command that must exit with code 0, and returns all of its output.
func succeeds(t *testing.T, c *rig.Cluster, args ...string) string {
	t.Helper()
	s := llmos(t, c, args...)
	if s.code != 0 {
		t.Fatalf("llmos %s: exit code %d: %s%s", strings.Join(args, " "), s.code, s.out, s.err)
	}
	return s.out + s.err
}

func waitForOutput(t *testing.T, c *rig.Cluster, want string, args ...string) {
	t.Helper()
	var last said
	if !eventually(func() bool { last = llmos(t, c, args...); return strings.Contains(last.out+last.err, want) }) {
		t.Fatalf("llmos %s never printed %q: %s%s", strings.Join(args, " "), want, last.out, last.err)
	}
}

func writeTempFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

func requireFile(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("%s has %q (%v), want %q", path, got, err, want)
	}
}

func TestNewClusterResumesJobFromBucket(t *testing.T) {
	slow(t)
	bucket := fakes3.NewBucket(t)
	queues := writeTempFile(t, "queues.yaml", "queues: [{name: vision, store: '"+bucket+"'}]\n")
	job := writeTempFile(t, "train.yaml", "name: train\nqueue: vision\ncount: 2\ncheckpoint: {ranks: each}\noutputs: [{artifact: model, path: model.bin}]\ncommand: |\n  "+
		strings.ReplaceAll(saveShard, "\n", "\n  "))
	_, first := start(t, 1, 2, "")
	succeeds(t, first, "queue", "apply", queues)
	succeeds(t, first, "run", "--follow", job)
	waitForOutput(t, first, "has step 1 of job train-1", "checkpoints", "train")
	waitForOutput(t, first, "(stored)", "data", "ls", "--as-queue", "vision", "model")
	dest := t.TempDir()
	succeeds(t, first, "checkpoints", "pull", "train", dest)
	requireFile(t, filepath.Join(dest, "rank-1", "step-1"), "shard 1 of step 1\n")
	first.Close()

	dest = t.TempDir()
	succeeds(t, first, "checkpoints", "pull", "--store", bucket, "--store-queue", "vision", "train@1", dest)
	succeeds(t, first, "data", "pull", "--store", bucket, "--as-queue", "vision", "model", dest)
	requireFile(t, filepath.Join(dest, "rank-0", "step-1"), "shard 0 of step 1\n")
	requireFile(t, filepath.Join(dest, "model.bin"), "model\n")

	_, second := start(t, 1, 1, "")
	succeeds(t, second, "queue", "apply", queues)
	if s := llmos(t, second, "run", "--resume", "store:train@5", job); s.code == 0 || !strings.Contains(s.err, "has no checkpoint of job train with the number 5 in queue vision") {
		t.Errorf("a missing step: exit code %d: %s", s.code, s.err)
	}
	out := succeeds(t, second, "run", "--follow", "--resume", "store:train", job)
	if !strings.Contains(out, "resumed shard 0 of step 1") || !strings.Contains(out, "resumed shard 1 of step 1") {
		t.Errorf("the ranks did not get their shards: %s", out)
	}
	waitForOutput(t, second, "has step 2 of job train-1", "checkpoints", "train")
}

// TestJobOutlivesFailingStoreAndLastCopy starts with a store that does not exist. After the store has
// appeared, the only node with the job's checkpoint is lost.
func TestJobOutlivesFailingStoreAndLastCopy(t *testing.T) {
	slow(t)
	store := filepath.Join(t.TempDir(), "store")
	_, c := startWith(t, rig.Config{Servers: 1, Agents: 2, Timing: "fast"})
	job := writeTempFile(t, "train.yaml", "name: train\nstore: "+store+"\nlost_after: 5s\ncheckpoint: {copies: 1}\ncommand: |\n  "+strings.ReplaceAll(saveShard, "\n", "\n  ")+"exec sleep 600\n")
	succeeds(t, c, "run", job)
	failure := "cannot use the store's directory: stat " + store + ": no such file or directory (hint: create the directory, or mount its file system); llmos keeps the copies on the nodes and retries"
	waitForOutput(t, c, failure, "why", "train")
	if out := succeeds(t, c, "checkpoints", "train"); !strings.Contains(out, failure) || !strings.Contains(out, "good") {
		t.Errorf("the listing lacks the error or the local copy: %s", out)
	}
	if err := os.Mkdir(store, 0o700); err != nil {
		t.Fatal(err)
	}
	waitForOutput(t, c, "has step 1 of job train-1", "checkpoints", "train")
	for _, agent := range c.Agents {
		if agent.HasTask("train-1.e1.r0") {
			agent.KillHost()
		}
	}
	waitForOutput(t, c, "has step 2 of job train-1", "checkpoints", "train")
}
