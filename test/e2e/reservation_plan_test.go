package e2e

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestReservationDryRunListsOverlappingJobs(t *testing.T) {
	c := startCluster(t, 1, 1, "3xH100-80GB")
	firm := c.newJobSpec("firm", 1, 1)
	firm.NoPreempt = true
	for _, spec := range []*pb.JobSpec{firm, c.newJobSpec("long", 1, 1)} {
		c.waitForRunning(c.submit(spec))
	}
	const (
		stops = "the reservation stops these jobs now, unless they finish first: "
		stays = "these jobs are not preemptible and stay on the reserved nodes until they finish: "
		none  = "no running job is expected to overlap the reservation\n"
	)
	for flags, want := range map[string]string{
		"--nodes 1": stops + "long-1\n" + stays + "firm-1\n",
		"--maintenance --node " + c.Agents[0].Name: stops + "firm-1, long-1\n",
		"--gpus 1 --where gpu_model=H100-80GB":     stops + "long-1\n" + stays + "firm-1\n",
		"--gpus 1 --where rack=none":               none,
		"--nodes 1 --queue default":                none,
	} {
		got := runCLI(t, c, strings.Fields("reserve r --for 1h --dry-run "+flags)...)
		if got.code != 0 || got.stdout != want {
			t.Errorf("llmos reserve %s returned %v, want the output %q", flags, got, want)
		}
	}
}
