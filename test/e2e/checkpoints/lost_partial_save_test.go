package checkpoints

import (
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

// In this job only rank 1 saves step 2. That rank also writes a file, which gets a copy on another node.
const unsuccessfulGang = `name: train
count: 2
one_per_node: true
checkpoint: {path: out, ranks: each, copies: 1}
command: |
  save() { mkdir -p out/.new; echo $1 >out/.new/state; mv out/.new out/step-$1; }
  save 1
  [ $RANK = 0 ] && exit
  save 2
  echo notes >notes.txt
  echo saved
  %s
`

func TestLossOfPartialSaveOfUnsuccessfulJobIsReported(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	t.Parallel()
	for name, lastCommand := range map[string]string{"failed": "exit 1", "cancelled": "exec sleep 600"} {
		t.Run(name, func(t *testing.T) {
			c := fixture.Start(t, rig.Config{Servers: 1, Agents: 3, Devices: "none", Timing: "fast"})
			file := filepath.Join(t.TempDir(), "train.yaml")
			c.Must(os.WriteFile(file, fmt.Appendf(nil, unsuccessfulGang, lastCommand), 0o644))
			c.MustRun("run", file)
			if name == "cancelled" {
				c.WaitForOutput("saved", "logs", "train")
				c.MustRun("stop", "train")
			}
			view := c.WaitForJob("train-1", "its end", func(v *pb.JobView) bool { return v.Job.FinishedMs > 0 })
			if notice := view.Job.FilesNotice; !strings.Contains(notice, "is in no checkpoint") {
				t.Errorf("the job's notice is %q, want one about the partial save", notice)
			}
			removeNodeByForce(c, view.Tasks[1].NodeId)

			pulled := filepath.Join(t.TempDir(), "pulled")
			out, err := c.Command(c.Ctx, "pull", "--rank", "1", "train", pulled).CombinedOutput()
			if _, statErr := os.Stat(filepath.Join(pulled, "out/step-2/state")); statErr == nil {
				t.Fatal("the download has the shard, want a cluster without a copy")
			}
			if err == nil || !strings.Contains(string(out), "partial save of attempt 1 are missing") {
				t.Errorf("llmos pull ended with %v, want a failure that names the partial save:\n%s", err, out)
			}
			if text, err := os.ReadFile(filepath.Join(pulled, "notes.txt")); string(text) != "notes\n" {
				t.Errorf("notes.txt has %q (error: %v), want the task's text", text, err)
			}
		})
	}
}

// removeNodeByForce waits until a node's written files have another copy. It then kills the node's agent,
// and removes the node with its checkpoints.
func removeNodeByForce(c *fixture.Cluster, id string) {
	var name string
	wait.NoError(c.T, func() error {
		resp, err := pb.NewClusterServiceClient(c.API).ListNodes(c.Ctx, &pb.ListNodesRequest{Node: id})
		if err != nil {
			return err
		}
		name = resp.Nodes[0].Node.Name
		if n := resp.Nodes[0].RemovalLoss.GetContent().GetArtifactVersions(); n > 0 {
			return fmt.Errorf("only %s has %d artifact versions, want none", name, n)
		}
		return nil
	})
	for _, agent := range c.Agents {
		if agent.Name == name {
			agent.Kill()
		}
	}
	c.WaitForOutput("silent", "nodes", name)
	c.MustRun("nodes", "rm", "--force", name)
}
