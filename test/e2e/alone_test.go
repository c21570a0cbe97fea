package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// TestSingleTaskJobsGetDistinctPorts checks that single-task jobs of two agents on one host get
// different rendezvous ports, including jobs that start after the agents are killed and restarted.
func TestSingleTaskJobsGetDistinctPorts(t *testing.T) {
	slow(t)
	d := sit(t, 2, "4xH100-80GB")
	var jobs []string
	for i := range 8 {
		if i == 4 {
			for _, a := range d.c.Agents {
				a.Kill()
				if err := a.Start(); err != nil {
					t.Fatal(err)
				}
			}
		}
		job := d.job(fmt.Sprint("alone", i), 1, 1)
		job.Roles[0].Command[2] = `echo "$RANK of $WORLD_SIZE, device $LOCAL_RANK, port $MASTER_PORT"; ` + untilTold
		id := d.submit(job)
		d.seeRunning(id)
		jobs = append(jobs, id)
	}
	of := map[string]string{}
	for i, id := range jobs {
		d.end(fmt.Sprint("alone", i))
		d.seeDone(id)
		out, err := d.c.Run(d.ctx, "logs", id)
		port, ok := strings.CutPrefix(out, "0 of 1, device 0, port ")
		if err != nil || !ok || len(port) < len("61000\n") || of[port] != "" {
			t.Errorf("%s says %q (%v), and %s has that port too", id, out, err, of[port])
		}
		of[port] = id
	}
}
