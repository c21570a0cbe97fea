package e2e

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// TestProtectedStepIsReported runs two agents on one machine, so a step survives the loss of a node
// but not of the machine.
func TestProtectedStepIsReported(t *testing.T) {
	metricsAddr := fixture.FreeAddr(t)
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 2, Devices: "1xH100-80GB",
		ServerArgs: func(int) []string { return []string{"--metrics", metricsAddr} }}, testTimeout)
	id := c.submit(c.newTrainingSpec("train", 1, 1))
	c.waitForRunning(id)
	c.saveCheckpoint("train", id, 10, 2)

	const line = "protected step: 10 would survive the loss of any one node, but not the loss of a machine"
	c.WaitForStdout(line, "checkpoints", "train")
	c.WaitForStdout(line, "why", "train")

	var list pb.ListCheckpointsResponse
	c.Must(protojson.Unmarshal([]byte(runCLI(t, c, "checkpoints", "-o", "json", "train").stdout), &list))
	var why pb.Explanation
	c.Must(protojson.Unmarshal([]byte(runCLI(t, c, "why", "-o", "json", "train").stdout), &why))
	for _, p := range []*pb.CheckpointProtection{list.Protection, why.CheckpointProtection} {
		step := p.GetNodeLoss()
		if step.GetStep() != 10 || step.Epoch != 1 || step.RegisteredMs == 0 || step.InStore || p.MachineLoss != nil {
			t.Errorf("the protection is %v, want step 10 of attempt 1 for the loss of a node, and none for the machine", p)
		}
	}

	resp, err := http.Get("http://" + metricsAddr + "/metrics")
	c.Must(err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	c.Must(err)
	const series = `llmos_job_protected_step{failure="node",job="train-1",job_id="train-1",queue="default"} 10`
	if !strings.Contains(string(body), series) || strings.Contains(string(body), `failure="machine"`) {
		t.Errorf("the metrics are:\n%s\nwant %s and no series for the machine", body, series)
	}
	c.finishJob("train")
	c.waitForSuccess(id)
}
