// Package tenants tests that one team cannot read or change the work of another team.
//
// Team blue puts a marker into everything that it owns. Team red's viewer, member and operator then
// use every RPC, HTTP route and job field with blue's identifiers and paths. Red never sends the
// marker, so a marker in any response is a leak. Red then plants a marker of its own wherever
// blue's jobs could pick it up.
package tenants

import (
	"os"
	"testing"

	"llmos/test/harness/rig"
)

const blueMarker = "bluemarker"

func skipUnlessSlowAndRoot(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	if os.Geteuid() != 0 {
		t.Skip("the agent needs root to run tasks as another user")
	}
}

func TestTeamsCannotAccessEachOthersData(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	t.Run("processes", func(t *testing.T) { testIsolation(t, clusterOptions{}) })
	t.Run("without Landlock", func(t *testing.T) { testIsolation(t, clusterOptions{agentPrefix: noLandlockPrefix()}) })
	t.Run("container steps", testContainerStepIsolation)
	t.Run("docker", func(t *testing.T) {
		if why := rig.EngineSkipReason("docker"); why != "" {
			t.Skip(why)
		}
		engine, err := rig.StartEngine(t.Context(), "docker")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := engine.Remove(); err != nil {
				t.Error(err)
			}
		})
		t.Setenv("LLMOS_ENGINE", engine.Socket)
		testIsolation(t, clusterOptions{image: rig.EngineImage})
	})
}

func testIsolation(t *testing.T, o clusterOptions) {
	o.agentArgs = append(o.agentArgs, "--cpu", "8") // each Slurm job reserves a CPU
	c := startCluster(t, o)
	blue := c.createBlueObjects()
	before := c.describeBlueObjects(blue)
	red := []*loggedInUser{c.users["vera"], c.users["rita"], c.users["olga"]}

	c.startRedJobs()
	c.checkModelNameIsolation(blue)
	c.checkMetricsRequireToken()
	c.checkJobFieldIsolation(blue, red)
	c.checkRPCIsolation(blue, red)
	c.checkRedDataHasNoMarker()

	if after := c.describeBlueObjects(blue); after != before {
		t.Errorf("blue's objects changed during red's requests, want no change:\n%s", firstDifference(before, after))
	}
	if o.image == "" {
		c.checkAdapterNameIsolation(blue)
		c.checkSlurmJobIsolation()
		c.checkRedCannotPoisonBlue()
	}
}
