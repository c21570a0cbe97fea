package upgrade

import (
	"os"
	"strings"
	"testing"

	"llmos/fsm/stateversion"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// TestSlurmCommandsFilterListsOfReleasedServer runs the current commands against a released server.
// Servers before state version 10 ignore the filters in the requests.
func TestSlurmCommandsFilterListsOfReleasedServer(t *testing.T) {
	if os.Getenv(upgradeEnv) == "" {
		t.Skip("make e2e-upgrade builds the released binary and runs this test")
	}
	base := baseRelease(t)
	if base.StateVersion < stateversion.JobControl {
		t.Skip("the release runs no Slurm jobs")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	c := fixture.Start(t, rig.Config{Bin: buildRelease(t.Context(), t, base), Servers: 1, Agents: 2, Devices: "none"})
	c.Bin = bin
	for _, name := range []string{"kept", "cancelled"} {
		c.MustRun("sbatch", "--hold", "--job-name", name, "--wrap", "true")
	}
	c.MustRun("scancel", "--name", "cancelled")
	node := c.Agents[1].Name
	for _, row := range []struct{ command, want string }{
		{"squeue -h -o %j,%r", "kept,JobHeldUser"},
		{"squeue -h -o %j -t all -n cancelled", "cancelled"},
		{"squeue -h -o %j -u stranger", ""},
		{"sacct -XnP -o jobname -s CA", "cancelled"},
		{"sacct -XnP -o jobname -S 2001-01-01 -E 2001-01-02", ""},
		{"sinfo -h -o %N -n " + node, node},
		{"sinfo -h -o %N -t drained", ""},
	} {
		if got := strings.TrimSpace(c.MustRun(strings.Fields(row.command)...)); got != row.want {
			t.Errorf("llmos %s printed %q, want %q", row.command, got, row.want)
		}
	}
}
