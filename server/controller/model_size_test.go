package controller_test

import (
	"strings"
	"testing"
	"time"
)

func TestModelWithoutSizeIsPlacedOnlyAfterStateVersionRaise(t *testing.T) {
	r := newRigOf(t, 6)
	n := makeNode("n-a", 8, 1)
	n.Devices[0].Model = "H200-141GB"
	r.known["n-a"] = n
	job := submit(t, []string{"train", "gpus=1"})
	job.GetSubmitJob().Spec.Roles[0].Resources.GpuModel = "H200"
	id := r.entry(job)[0].JobId
	out := r.do("lead") + r.do("hello n-a/1") + r.do("settle") + r.ticks(time.Minute, "n-a")
	if strings.Contains(out, "fault") || r.log.State().Job(id).Epoch != 0 {
		t.Fatalf("the job was planned at state version 6:\n%s", out)
	}
	out = r.do("log raise_version{version:7}") + r.do("settle") + r.ticks(time.Minute, "n-a")
	if r.log.State().Job(id).Epoch != 1 {
		t.Fatalf("the job did not start at state version 7:\n%s", out)
	}
}
