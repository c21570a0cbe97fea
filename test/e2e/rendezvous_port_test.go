package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// TestSingleTaskJobsGetDistinctPorts checks that single-task jobs of two agents on one host get
// different rendezvous ports, including jobs that start after the agents are killed and restarted.
func TestSingleTaskJobsGetDistinctPorts(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "4xH100-80GB")
	var jobs []string
	for i := range 8 {
		if i == 4 {
			for _, a := range c.Agents {
				a.Kill()
				if err := a.Start(); err != nil {
					t.Fatal(err)
				}
			}
		}
		job := c.newJobSpec(fmt.Sprint("alone", i), 1, 1)
		job.Roles[0].Command[2] = `echo "$RANK of $WORLD_SIZE, device $LOCAL_RANK, port $MASTER_PORT"; ` + runUntilEndFile
		id := c.submit(job)
		c.waitForRunning(id)
		jobs = append(jobs, id)
	}
	of := map[string]string{}
	for i, id := range jobs {
		c.finishJob(fmt.Sprint("alone", i))
		c.waitForSuccess(id)
		out, err := c.Run(c.Ctx, "logs", id)
		port, ok := strings.CutPrefix(out, "0 of 1, device 0, port ")
		if err != nil || !ok || len(port) < len("61000\n") || of[port] != "" {
			t.Errorf("job %s printed %q (error: %v), want rank 0 of 1 and a unique port; other job with that port: %q", id, out, err, of[port])
		}
		of[port] = id
	}
}
