package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// spare waits until the nth standby job of a gang is ready to replace a failed rank, and returns
// the PID of its process.
func (d *desk) spare(name string, n int) string {
	d.t.Helper()
	id, said := fmt.Sprintf("%s-spare-%d", name, n), regexp.MustCompile(`process (\d+) has started`)
	var found []string
	waitFor(d.t, id+" to stand by", func() bool {
		log := llmos(d.t, d.c, "logs", id)
		found = said.FindStringSubmatch(log.out)
		return found != nil && strings.Contains(log.err, "is waiting to replace a failed rank")
	})
	return found[1]
}

// TestStandbyProcessReplacesFailedRank checks that a standby process (a spare) takes over from a
// rank that crashed and from a rank whose host was lost. A new standby process starts if there is
// capacity, and ends with the gang.
func TestStandbyProcessReplacesFailedRank(t *testing.T) {
	slow(t)
	d := sit(t, 4, "1xH100-80GB")
	spec := d.replacing("warm", 2)
	spec.LostAfterMs = shortLostAfterMs
	spec.Spares, spec.Lease, spec.Checkpoint.MemoryEveryMs = 1, pb.LeaseMode_LEASE_MODE_ACT, 1000
	spec.Roles[0].Command[2] = strings.Replace(keptRank, "\ntrain()", "\nprint('process', os.getpid(), 'has started', flush=True)\ntrain()", 1)
	id := d.submit(spec)
	want := d.processes(id, 1, "nothing")

	want[1] = d.spare("warm", 1)
	d.save("warm", id, 10, 2)
	d.killRank(id, 1)
	if got := d.processes(id, 2, "step 10"); !slices.Equal(got, want) {
		t.Fatalf("after a rank was killed the processes are %v, want %v: %v", got, want, d.view(id).Events)
	}

	want[0] = d.spare("warm", 2)
	d.save("warm", id, 20, 2)
	lost, _ := d.host(id, 0)
	lost.KillHost()
	if got := d.processes(id, 3, "step 20"); !slices.Equal(got, want) {
		t.Fatalf("after a host was killed the processes are %v, want %v: %v", got, want, d.view(id).Events)
	}

	d.spare("warm", 3)
	d.save("warm", id, 30, 2) // One rank now runs in a former standby process.
	d.end("warm")
	d.seeDone(id)
	d.see("warm-spare-3", "stopped", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
	d.noProcessIsLeft()
}
