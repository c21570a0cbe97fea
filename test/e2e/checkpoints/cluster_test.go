package checkpoints

import (
	"os"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// pythonEnv names the Python interpreter that has the frameworks.
const pythonEnv = "LLMOS_TEST_SAVERS_PYTHON"

// testCluster is a cluster whose agents have no shared directory.
type testCluster struct {
	*fixture.Cluster
}

// startCluster starts a cluster, or skips the test if the frameworks are not installed.
func startCluster(t *testing.T, agents int) *testCluster {
	skipOutsideSuite(t)
	return &testCluster{fixture.Start(t, rig.Config{Servers: 1, Agents: agents, Devices: "none", Timing: "fast", NoSharedDir: true})}
}

// skipOutsideSuite skips a test that needs the frameworks, or that is too slow for CI.
func skipOutsideSuite(t *testing.T) {
	if os.Getenv(pythonEnv) == "" {
		t.Skip("make e2e-checkpoints installs the frameworks and runs this test")
	}
}
