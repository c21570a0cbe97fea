package controller_test

import (
	"fmt"
	"testing"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// newControllerWithNodes returns a controller with the given number of registered and connected
// nodes.
func newControllerWithNodes(b *testing.B, nodes int) *testController {
	r := newTestController(b)
	for i := range nodes {
		id := fmt.Sprintf("n-%05d", i)
		r.loop.Step(controller.SessionOpened{NodeID: id, Session: 1,
			Hello: &pb.Hello{Node: makeNode(id, 64, 8), Protocol: compat.ProtocolVersion}}, r.now)
	}
	commitUntilIdle(r)
	return r
}

// commitUntilIdle commits proposals until none is in flight, and returns the number of task
// assignments that were sent.
func commitUntilIdle(r *testController) (orders int) {
	for {
		for _, effect := range r.loop.Ready() {
			switch e := effect.(type) {
			case controller.ProposeCommands:
				r.inFlight = append(r.inFlight, e)
			case controller.SendMessage:
				orders += len(e.Message.GetDesired().GetAssignments())
			}
		}
		if len(r.inFlight) == 0 {
			return orders
		}
		inflight := r.inFlight
		r.inFlight = nil
		for _, p := range inflight {
			results := r.applyEntry(p.Commands...)
			r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
			r.loop.Step(controller.ProposalDone{ID: p.ID, Results: results}, r.now)
		}
	}
}

// BenchmarkSubmitToAssignment measures the controller and state machine over a job's whole
// lifecycle: submit, plan, assign, run, finish and release.
func BenchmarkSubmitToAssignment(b *testing.B) {
	for _, nodes := range []int{3, 1000, 5000} {
		b.Run(fmt.Sprintf("%dnodes", nodes), func(b *testing.B) {
			r := newControllerWithNodes(b, nodes)
			seq := map[string]uint64{}
			i := 0
			for b.Loop() {
				i++
				name := fmt.Sprintf("job%d", i)
				r.mustApply(submitCommand(b, []string{name, "gpus=1"}))
				if commitUntilIdle(r) == 0 {
					b.Fatal("the controller sent no assignment for the submitted job, want one")
				}
				id := name + "-1.e1.r0"
				node := r.log.State().Task(id).NodeId
				seq[node]++
				r.loop.Step(controller.ReportsReceived{NodeID: node, Session: 1, Seq: seq[node],
					Reports: []*pb.TaskReport{{TaskId: id, Epoch: 1, State: pb.TaskState_TASK_STATE_SUCCEEDED}}}, r.now)
				commitUntilIdle(r)
			}
		})
	}
}

// BenchmarkUnchangedState measures Ready on a state with no relevant changes, with 5,000 nodes and
// 1,000 pending jobs.
func BenchmarkUnchangedState(b *testing.B) {
	r := newControllerWithNodes(b, 5000)
	for i := range 1000 {
		r.mustApply(submitCommand(b, []string{fmt.Sprintf("job%d", i), "gpus=9"}))
	}
	commitUntilIdle(r)
	for b.Loop() {
		r.applyEntry()
		r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
		commitUntilIdle(r)
	}
}
