package serve

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// TestAgentsFetchContentThroughServers transfers an artifact and a checkpoint between two agents that
// accept no connections.
func TestAgentsFetchContentThroughServers(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 2, Devices: "none", Timing: "fast",
		AgentArgs: func(int) []string { return []string{"--advertise", "127.0.0.1:1"} }})
	wait.For(t, "both agents to be outbound only", func() bool { return strings.Count(c.MustRun("nodes"), "outbound only") >= 2 })

	dir, data := t.TempDir(), make([]byte, 5<<20)
	_, _ = rand.Read(data)
	c.Must(os.WriteFile(filepath.Join(dir, "data"), data, 0o644))
	c.MustRun("data", "push", dir, "corpus", "--copies", "1")
	for _, node := range []string{"agent1", "agent2"} {
		out := c.MustRun("run", "--follow", "--workdir", "/", "--cpu", "100m", "--where", "node = "+node, "--input", "in=corpus", "--",
			"sh", "-c", `sha256sum "$LLMOS_INPUTS/in/data"`)
		if want := fmt.Sprintf("%x", sha256.Sum256(data)); !strings.Contains(out, want) {
			t.Errorf("the job on %s printed %q, want the checksum %s", node, out, want)
		}
	}

	c.MustRun("run", "--name", "train", "--workdir", t.TempDir(), "--code", "shared", "--cpu", "100m", "--checkpoint-path", "out", "--",
		"sh", "-c", "mkdir -p out && echo weights > saving && mv saving out/step-5.pt && exec sleep infinity")
	wait.For(t, "a second copy of the checkpoint", func() bool {
		list, err := pb.NewClusterServiceClient(c.API).ListCheckpoints(c.Ctx, &pb.ListCheckpointsRequest{JobId: "train"})
		c.Must(err)
		return len(list.Checkpoints) > 0 && len(list.Checkpoints[0].NodeNames) == 2
	})
}
