package agent

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/content"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// TestRanksInSharedWorkdirGetOwnCheckpointDirs covers ranks that share a working directory in a job
// without a checkpoint path. Each rank gets a private checkpoint directory, and a checkpoint that a
// rank announces may be in either directory.
func TestRanksInSharedWorkdirGetOwnCheckpointDirs(t *testing.T) {
	shared := t.TempDir()
	if err := os.WriteFile(filepath.Join(shared, "told.pt"), []byte("told"), 0o644); err != nil {
		t.Fatal(err)
	}
	r := newTestAgent(t, t.TempDir())
	script := `cd "$LLMOS_CHECKPOINT_DIR" && echo $RANK > .s && sleep 0.02 && mv .s step-$((5 + RANK)) && echo $RANK > best
[ $RANK = 1 ] && { echo "@llmos checkpoint step=8 path=told.pt"; echo "@llmos checkpoint step=9 path=$PWD/best"; }; true`
	var all []*pb.Assignment
	for _, id := range []string{"j-1.e1.r0", "j-1.e1.r1"} {
		a := shellTask(id, script)
		a.Role.Workdir, a.Checkpoint = shared, &pb.CheckpointSpec{}
		all = append(all, a)
	}
	r.assignTasks(all...)
	desired := map[string]bool{"step 5 of rank 0 of j-1 step-5 ": true, "step 6 of rank 1 of j-1 step-6 ": true,
		"step 8 of rank 1 of j-1 told.pt ": true, "step 9 of rank 1 of j-1 best ": true}
	wait.For(t, "the four checkpoints", func() bool {
		for _, report := range r.takeCheckpointReports(true) {
			c := report.Checkpoint
			delete(desired, content.KeyFromProto(c).String()+" "+c.Name+" "+c.Fault)
		}
		return len(desired) == 0
	})
}
