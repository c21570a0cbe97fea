package scheduler

import (
	"fmt"
	"testing"
)

func TestVolumesShareFreeDiskSpaceWithinPass(t *testing.T) {
	const gib = 1 << 30
	newJob := func(name string, presentBytes int64) Job {
		volumes := &VolumeSpace{Description: "volume " + name, Bytes: 6 * gib, PresentBytes: map[string]int64{"a": presentBytes}}
		return Job{ID: name + "-1", Roles: []Role{{Count: 1, Task: TaskRequest{CPU: 1000}}}, Volumes: volumes}
	}
	s := Snapshot{
		Nodes:   []Node{{ID: "a", CPU: 8000, CPUFree: 8000, Disk: 10 * gib, DiskFree: 10 * gib, VolumeDiskFree: 10 * gib}},
		Pending: []Job{newJob("first", 0), newJob("second", 0), newJob("holder", 3*gib), newJob("local", 6*gib)},
	}
	for i := range s.Pending {
		s.Pending[i].Submit = uint64(i + 1)
	}
	plan := Schedule(s, Policy{})
	var placed []string
	for _, p := range plan.Placements {
		placed = append(placed, p.JobID)
	}
	if got, want := fmt.Sprint(placed), "[first-1 holder-1 local-1]"; got != want {
		t.Errorf("Schedule() placed %s, want %s", got, want)
	}
	const want = "no eligible node has enough disk space for volume second"
	if reason, _ := plan.Explain("second-1"); reason.Text != want {
		t.Errorf("Explain(second-1) = %q, want %q", reason.Text, want)
	}
}
