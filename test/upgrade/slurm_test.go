package upgrade

import (
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// TestSlurmCommandsFilterListsOfReleasedServer runs the current commands against a released server.
// Servers before state version 10 ignore the filters in the requests.
func TestSlurmCommandsFilterListsOfReleasedServer(t *testing.T) {
	old, bin := binariesOfBase(t, isPreviousRelease)
	c := fixture.Start(t, rig.Config{Bin: old, Servers: 1, Agents: 2, Devices: "none"})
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
