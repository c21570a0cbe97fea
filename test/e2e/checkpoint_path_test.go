package e2e

import (
	"os"
	"path/filepath"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

func TestSweepRunsSaveInExpandedCheckpointPaths(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 1, Timing: "fast"})
	dir := t.TempDir()
	const path = "out/${LLMOS_JOB_ID}-${LLMOS_ARRAY_INDEX}-${LLMOS_PARAM_TO}"
	const script = `d=$LLMOS_CHECKPOINT_DIR; [ $LLMOS_PARAM_TO != elsewhere ] || d=out; mkdir -p $d; echo weights > $d/step-7`
	c.MustRun("run", "--name", "tune", "--workdir", dir, "--param", "to=a,b,elsewhere", "--checkpoint-path", path, "--", "sh", "-c", script)
	for id, saved := range map[string]string{"tune-1_0": "tune-1_0-0-a", "tune-1_1": "tune-1_1-1-b"} {
		c.WaitForJob(id, "its checkpoint", func(v *pb.JobView) bool { return v.Job.SavedStep == 7 })
		_, err := os.Stat(filepath.Join(dir, "out", saved, "step-7"))
		c.Must(err)
	}
	c.WaitForOutput("the job has stored no checkpoint; llmos expands the variables in "+path+", so the script must save in $LLMOS_CHECKPOINT_DIR", "why", "tune-1_2")
}
