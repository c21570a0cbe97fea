package controller_test

import "testing"

// TestViewDropsSlotOfFinishedRank ends a gang's only rank on one node. No time passes, so the
// release adds no charge to the job record, as for a lost task. If the view kept the rank's slot,
// the scheduler would count the free GPU again when the gang ends.
func TestViewDropsSlotOfFinishedRank(t *testing.T) {
	r := newTestController(t)
	for _, command := range []string{
		"hello n-a/1 gpus=1",
		"hello n-b/1 gpus=1",
		"submit gang count=2 gpus=1",
		"report n-a/1 1 gang-1.e1.r0=RUNNING",
		"report n-b/1 1 gang-1.e1.r1=RUNNING",
		"report n-b/1 2 gang-1.e1.r1=SUCCEEDED",
	} {
		r.runCommand(command)
		commitUntilIdle(r)
		if err := r.loop.CheckViewMatchesState(); err != nil {
			t.Errorf("after %q, the scheduler view differs from a rebuilt view: %v", command, err)
		}
	}
	if got := r.loop.QueueViews()[0].GpuMilli; got != 1000 {
		t.Errorf("the queue uses %d thousandths of a GPU, want 1000", got)
	}
}
