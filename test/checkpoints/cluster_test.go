package checkpoints

import (
	"context"
	"os"
	"testing"
	"time"

	"llmos/proto/client"
	"llmos/test/rig"
)

// pythonEnv names the Python interpreter that has the frameworks.
const pythonEnv = "LLMOS_TEST_SAVERS_PYTHON"

const (
	testTimeout  = 10 * time.Minute
	waitTimeout  = 2 * time.Minute
	pollInterval = 200 * time.Millisecond
)

// cluster is a cluster whose agents have no shared directory.
type cluster struct {
	*rig.Cluster
	t   *testing.T
	ctx context.Context
	api *client.Client
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startCluster starts a cluster, or skips the test if the frameworks are not installed.
func startCluster(t *testing.T, agents int) *cluster {
	if os.Getenv(pythonEnv) == "" {
		t.Skip("make e2e-checkpoints installs the frameworks and runs this test")
	}
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	bin, err := rig.BinDir()
	must(t, err)
	c, err := rig.Start(ctx, rig.Config{Bin: bin, Dir: t.TempDir(), Servers: 1, Agents: agents, Devices: "none", Timing: "fast", NoSharedDir: true})
	must(t, err)
	t.Cleanup(c.Close)
	api, err := c.Client()
	must(t, err)
	t.Cleanup(func() { api.Close() })
	return &cluster{Cluster: c, t: t, ctx: ctx, api: api}
}
