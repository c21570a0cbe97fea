package images

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/proto/importsource"
	"llmos/test/harness/fixture"
	"llmos/test/harness/imagetest"
	"llmos/test/harness/rig"
)

// skipUnlessIsolated protects the host's ports and mounts. Under test/isolate, the test's parent is process 1 of new namespaces.
func skipUnlessIsolated(t *testing.T) {
	parent, _ := os.ReadFile("/proc/1/cmdline") // an unreadable file causes a skip
	if os.Geteuid() != 0 || os.Getppid() != 1 || !bytes.Contains(parent, []byte("\x00isolate\x00")) {
		t.Skip("the test needs the namespaces of test/isolate; run make e2e-images as root")
	}
}

// startCluster starts a registry, and one node that has no container runtime.
func startCluster(t *testing.T, devices string, agentArgs ...string) (*fixture.Cluster, *imagetest.Registry) {
	registry := imagetest.StartRegistry(t, "")
	t.Setenv(importsource.MirrorsEnv, registry.URL)
	t.Setenv("LLMOS_ENGINE", filepath.Join(t.TempDir(), "none.sock"))
	config := rig.Config{Servers: 1, Agents: 1, Devices: devices}
	config.AgentArgs = func(int) []string { return append(agentArgs, "--cpu", "16") }
	return fixture.StartWithTimeout(t, config, time.Hour), registry
}
