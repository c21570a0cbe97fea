package e2e

import (
	"context"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

// TestCheckpointAtContainerPathIsRestored runs a script that saves checkpoints to a hard-coded path
// inside its container. After a failure, the script must resume from that path.
func TestCheckpointAtContainerPathIsRestored(t *testing.T) {
	skipIfShort(t)
	for _, kind := range rig.EngineKinds {
		t.Run(kind, func(t *testing.T) {
			if why := rig.EngineSkipReason(kind); why != "" {
				t.Skip(why)
			}
			e, err := rig.StartEngine(context.Background(), kind)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				if err := e.Remove(); err != nil {
					t.Error(err)
				}
			})
			if err := e.BuildImage(context.Background(), "test/saves:1", "WORKDIR /workspace"); err != nil {
				t.Fatal(err)
			}
			t.Setenv("LLMOS_ENGINE", e.Socket)
			c := startCluster(t, 1, 1, "")
			for name, tc := range map[string]struct {
				path, workdir string
				memoryMS      int64
			}{"absolute": {"/workspace/out/ckpt", "", 0}, "relative": {"out/ckpt", "/workspace", 0},
				"absolute-memory": {"/workspace/out/ckpt", "", 1000}, "relative-memory": {"out/ckpt", "", 1000}} {
				spec := c.newJobSpec(name, 1, 0)
				spec.Retries, spec.Checkpoint = 1, &pb.CheckpointSpec{Path: tc.path, Keep: 1, MemoryEveryMs: tc.memoryMS}
				spec.Roles[0].Image, spec.Roles[0].Workdir = "test/saves:1", tc.workdir
				spec.Roles[0].Command = []string{"sh", "-c", `cd /workspace/out/ckpt || exit 9
if [ "$LLMOS_RESUME" ]; then echo "goes on from $(cat "$LLMOS_RESUME/weights") in $LLMOS_RESUME"; exit 0; fi
busybox mkdir step-5 && echo trained > step-5/weights && echo "@llmos checkpoint step=5 path=$LLMOS_CHECKPOINT_DIR/step-5"
echo "@llmos checkpoint step=5 path=/workspace/out/ckpt/step-5"; exit 1`}
				id := c.submit(spec)
				c.waitForSuccess(id)
				if s := runCLI(t, c, "logs", id); !strings.Contains(s.stdout, "goes on from trained") || tc.memoryMS > 0 && !strings.Contains(s.stdout, "in /dev/shm/") {
					t.Errorf("%s: llmos logs returned %v, want a resume from the checkpoint (in /dev/shm for in-memory checkpoints)", name, s)
				}
			}
		})
	}
}
