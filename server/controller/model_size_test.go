package controller_test

import (
	"strings"
	"testing"
	"time"
)

func TestModelWithoutSizeIsPlacedOnlyAfterStateVersionRaise(t *testing.T) {
	r := newControllerAtVersion(t, 6)
	n := makeNode("n-a", 8, 1)
	n.Devices[0].Model = "H200-141GB"
	r.known["n-a"] = n
	job := submitCommand(t, []string{"train", "gpus=1"})
	job.GetSubmitJob().Spec.Roles[0].Resources.GpuModel = "H200"
	id := r.applyEntry(job)[0].JobId
	out := r.runCommand("lead") + r.runCommand("hello n-a/1") + r.runCommand("settle") + r.runTicks(time.Minute, "n-a")
	if strings.Contains(out, "fault") || r.log.State().Job(id).Epoch != 0 {
		t.Fatalf("the controller planned the job at state version 6, want it pending without a fault:\n%s", out)
	}
	out = r.runCommand("log raise_version{version:7}") + r.runCommand("settle") + r.runTicks(time.Minute, "n-a")
	if r.log.State().Job(id).Epoch != 1 {
		t.Fatalf("the job did not start at state version 7, want epoch 1:\n%s", out)
	}
}
