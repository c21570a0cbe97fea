package unified

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestJobWritesToNFS(t *testing.T) {
	c := startCluster(t)
	c.submit("train", c.projectDir, `echo saved | tee result "${LLMOS_JOB_DIR:?}/result"`, "--gpus", "1")
	c.waitForSuccess("train", 1)
	c.checkFile(c.projectDir, "result", "saved\n")
	c.checkFile(c.sharedDir, "result", "saved\n")
}

func TestSbatchScriptRunsOnNFS(t *testing.T) {
	const script = `#!/bin/sh
#SBATCH --job-name=batch
#SBATCH --gres=gpu:1
#SBATCH --output=%x.out
srun id -un
`
	c := startCluster(t)
	c.Must(os.WriteFile(onServer(c.projectDir+"/train.sbatch"), []byte(script), 0o644))
	c.runAsMemberIn(c.projectDir, "sbatch", "train.sbatch")
	c.waitForSuccess("batch", 1)
	c.checkFile(c.projectDir, "batch.out", member+"\n")
}

// saveScript saves a checkpoint at step 7.
const saveScript = `
mkdir -p "$LLMOS_CHECKPOINT_DIR"
cd "$LLMOS_CHECKPOINT_DIR"
echo weights >.new
mv .new step-7
`

// resumeScript copies a restored checkpoint to the job's directory, and exits. Without a restored
// checkpoint, the script does nothing.
const resumeScript = `
if [ -n "$LLMOS_RESUME_STEP" ]; then
	cp "$LLMOS_CHECKPOINT_DIR/step-$LLMOS_RESUME_STEP" "${LLMOS_JOB_DIR:?}/resumed"
	exit
fi
`

func TestJobResumesFromCheckpointOnNFS(t *testing.T) {
	c := startCluster(t)
	c.submit("train", c.projectDir, resumeScript+saveScript+"exit 1", "--checkpoint-path", "out", "--retries", "1")
	c.waitForSuccess("train", 2)
	c.checkFile(c.sharedDir, "resumed", "weights\n")
}

func TestJobResumesFromStoreOnNFS(t *testing.T) {
	c := startCluster(t)
	store := makeNFSDir(t, "store", squashedID, "700")
	queueFile := filepath.Join(c.Dir, "queues.yaml")
	c.Must(os.WriteFile(queueFile, fmt.Appendf(nil, "queues: [{name: lab, store: %s}]\n", store), 0o644))
	c.MustRun("queue", "apply", queueFile)

	c.submit("first", c.projectDir, saveScript, "--queue", "lab", "--checkpoint-path", "out")
	c.waitForSuccess("first", 1)
	c.WaitForStdout("has step 7", "checkpoints", "first")

	c.submit("second", c.projectDir, resumeScript, "--queue", "lab", "--checkpoint-path", "restored", "--resume", "store:first")
	c.waitForSuccess("second", 1)
	c.checkFile(c.sharedDir, "resumed", "weights\n")

	// The node also has the checkpoint. A download proves that the store's copy is complete.
	download := filepath.Join(c.Dir, "download")
	c.MustRun("checkpoints", "pull", "--store", store, "--store-queue", "lab", "first@7", download)
	c.Must(runCommand("grep", "-rx", "weights", download))
}
