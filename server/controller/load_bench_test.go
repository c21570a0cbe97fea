package controller_test

import (
	"fmt"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// newBusyController returns a controller with 10,000 nodes, 5,000 running jobs and 10,000 pending
// jobs that fit on no node.
func newBusyController(b *testing.B) *testController {
	r := newControllerWithNodes(b, 10_000)
	for i := range 5000 {
		r.applyEntry(submitCommand(b, []string{fmt.Sprintf("run%d", i), "gpus=8"}))
	}
	r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
	commitUntilIdle(r)
	for i := range 10_000 {
		r.applyEntry(submitCommand(b, []string{fmt.Sprintf("wait%d", i), "gpus=9"}))
	}
	r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
	commitUntilIdle(r)
	return r
}

// BenchmarkBusy measures the control loop on a large cluster for an unchanged state, an idle tick,
// a progress message, a job change with its scheduling pass, and queries. The first pass of each
// minute also refreshes the run time predictions.
func BenchmarkBusy(b *testing.B) {
	r := newBusyController(b)
	b.Run("state", func(b *testing.B) {
		for b.Loop() {
			r.applyEntry() // The cost of this call is negligible.
			r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
			r.loop.Ready()
		}
	})
	b.Run("tick", func(b *testing.B) {
		for b.Loop() {
			r.now += time.Microsecond
			r.loop.Tick(r.now)
			r.loop.Ready()
			r.loop.NextTick()
		}
	})
	b.Run("progress", func(b *testing.B) {
		st := r.log.State()
		node := st.Task("run7-8.e1.r0")
		if node == nil {
			for j := range st.UnfinishedJobs() {
				for k := range st.JobTasks(j.Id, j.Epoch) {
					node = k
				}
			}
		}
		step := int64(0)
		for b.Loop() {
			step++
			r.loop.Step(controller.ProgressReceived{NodeID: node.NodeId, Progress: []*pb.Progress{{TaskId: node.Id, Step: step, Steps: 1 << 40,
				TimeMs: step, Sample: &pb.Sample{TimeMs: step, MemoryBytes: 1 << 20}}}}, r.now)
			r.loop.Ready()
		}
	})
	b.Run("pass", func(b *testing.B) {
		for b.Loop() {
			b.StopTimer()
			r.applyEntry(submitCommand(b, []string{fmt.Sprintf("more%d", r.index), "gpus=9"}))
			st := r.log.State()
			b.StartTimer()
			r.loop.Step(controller.StateChanged{State: st}, r.now)
			r.loop.Ready()
		}
	})
	b.Run("pass-renewed", func(b *testing.B) {
		for b.Loop() {
			b.StopTimer()
			r.now += 2 * time.Minute
			r.applyEntry(submitCommand(b, []string{fmt.Sprintf("more%d", r.index), "gpus=9"}))
			st := r.log.State()
			b.StartTimer()
			r.loop.Step(controller.StateChanged{State: st}, r.now)
			r.loop.Ready()
		}
	})
	b.Run("explain", func(b *testing.B) {
		for b.Loop() {
			r.loop.Explain("wait77-" + "5079")
		}
	})
	b.Run("plan", func(b *testing.B) {
		spec := submitCommand(b, []string{"x", "gpus=1"}).GetSubmitJob().Spec
		for b.Loop() {
			r.loop.PlanJob(spec, "someone")
		}
	})
}
