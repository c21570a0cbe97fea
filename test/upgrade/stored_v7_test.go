package upgrade

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// storeDir is the name of the directory store in a release's archive.
const storeDir = "store"

// trainerScript is a task script that uses the checkpoint layout of the Hugging Face Trainer.
// Without a checkpoint, the script saves out/checkpoint-10 and runs the command in $AFTER_SAVE.
// With a checkpoint, the script compares $LLMOS_RESUME and the copy in out with the files that it
// saves.
//
// The archives in testdata contain this script and its files, so the files must not change.
const trainerScript = `set -eu
save() {
  mkdir -p "$1/global_step10"
  echo '{"model_type": "llama"}' > "$1/config.json"
  seq 1 2000 > "$1/model.safetensors"
  seq 2000 -1 1 > "$1/optimizer.pt"
  echo scheduler > "$1/scheduler.pt"
  echo shard > "$1/global_step10/mp_rank_00_model_states.pt"
  echo random > "$1/rng_state.pth"
  printf '{\n  "global_step": 10\n}\n' > "$1/trainer_state.json"
}
if [ -z "${LLMOS_RESUME:-}" ]; then
  touch saved-here
  save out/checkpoint-10
  echo "saved step 10"
  exec $AFTER_SAVE
fi
if [ -e saved-here ]; then
  echo "out remains from the attempt that saved the checkpoint"
  exit 1
fi
save expected
echo "LLMOS_RESUME_STEP is $LLMOS_RESUME_STEP"
diff -r expected "$LLMOS_RESUME"
echo "LLMOS_RESUME has the saved files"
diff -r expected out/checkpoint-10
echo "out/checkpoint-10 has the saved files"
`

// trainerResumedLog is the output of trainerScript after a successful resume.
const trainerResumedLog = `LLMOS_RESUME_STEP is 10
LLMOS_RESUME has the saved files
out/checkpoint-10 has the saved files
`

// writeTrainerJob writes a job file for trainerScript, and returns the file's path. The file sets
// no workdir, so each attempt starts in a new directory.
func writeTrainerJob(t *testing.T, name, afterSave string) (filePath string) {
	t.Helper()
	text := "name: " + name + `
resources: {cpu: 10m}
lost_after: 5s
retries: 1
checkpoint: {path: out}
env: {AFTER_SAVE: "` + afterSave + `"}
command: |
  ` + strings.ReplaceAll(trainerScript, "\n", "\n  ")
	file := filepath.Join(t.TempDir(), name+".yaml")
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}

// addVersion7Checkpoints saves a Trainer checkpoint in the cluster and another in a directory store. It
// returns the names of the files that it wrote to c.Dir.
func addVersion7Checkpoints(t *testing.T, c *fixture.Cluster) (fileNames []string) {
	t.Helper()
	// This job keeps running, because the checkpoints of a finished job expire.
	c.MustRun("run", writeTrainerJob(t, "trainer", "sleep 100000"))
	store := filepath.Join(c.Dir, storeDir)
	if err := os.Mkdir(store, 0o700); err != nil {
		t.Fatal(err)
	}
	c.MustRun("run", "--wait", "--store", store, writeTrainerJob(t, "exported", "true"))
	c.WaitForStdout("has step 10", "checkpoints", "exported")
	c.WaitForStdout("good", "checkpoints", "trainer")
	return []string{storeDir}
}

// forEachReleaseWithTrainerCheckpoints runs a subtest for each release whose archive has the
// checkpoints of addVersion7Checkpoints.
func forEachReleaseWithTrainerCheckpoints(t *testing.T, test func(*testing.T, release)) {
	if testing.Short() {
		t.Skip("the test starts a cluster")
	}
	for _, r := range releases.All() {
		if r.StateVersion >= 7 {
			t.Run(r.Commit, func(t *testing.T) { test(t, r) })
		}
	}
}

// checkTrainerResumed waits for a job that runs trainerScript, and checks that the job resumed.
func checkTrainerResumed(t *testing.T, c *fixture.Cluster, job string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()
	if _, err := c.Run(ctx, "wait", job); err != nil {
		t.Errorf("llmos wait %s returned %v, want success\n%s", job, err, c.MustRun("why", "-v", job))
	}
	if got := c.MustRun("logs", job); !strings.Contains(got, trainerResumedLog) {
		t.Errorf("llmos logs %s printed:\n%s\nwant:\n%s", job, got, trainerResumedLog)
	}
}

// TestJobResumesFromClusterCheckpointOfOldRelease starts a cluster on the data directories of a
// release. The node has lost the task of a running job, so the job's next attempt must resume from
// the checkpoint that the release stored on the node.
func TestJobResumesFromClusterCheckpointOfOldRelease(t *testing.T) {
	forEachReleaseWithTrainerCheckpoints(t, func(t *testing.T, r release) {
		checkTrainerResumed(t, startFromFixture(t, r), "trainer")
	})
}

// TestJobResumesFromDirectoryStoreOfOldRelease resumes a job in a new cluster. The only copy of the
// checkpoint is in a directory store that a release wrote.
func TestJobResumesFromDirectoryStoreOfOldRelease(t *testing.T) {
	forEachReleaseWithTrainerCheckpoints(t, func(t *testing.T, r release) {
		store := filepath.Join(unpackFixture(t, r, storeDir), storeDir)
		c := fixture.Start(t, rig.Config{Dir: t.TempDir(), Servers: 1, Agents: 1, Timing: "fast", NoSharedDir: true})
		c.MustRun("run", "--store", store, "--resume", "store:exported", writeTrainerJob(t, "imported", "false"))
		checkTrainerResumed(t, c, "imported")
	})
}
