package controller_test

import (
	"fmt"
	"math/rand"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// TestServiceConvergesAfterRandomFaults simulates a service and other jobs with random faults, new
// revisions, scaling and traffic reports. After the faults stop, the desired number of replicas
// must be healthy and on the newest revision. Stopping the service must remove all replicas.
func TestServiceConvergesAfterRandomFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for seed := range 25 {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { simulateServiceWithFaults(t, int64(seed)) })
	}
}

// checkOnlyStaleReplicaChangesFail fails the test if the state machine rejects a ChangeReplicas command for any
// reason other than being stale.
func (w *clusterSimulation) checkOnlyStaleReplicaChangesFail(commands []*pb.Command, results []*pb.Result) {
	for i, c := range commands {
		if f := results[i].GetFault(); c.GetChangeReplicas() != nil && f != nil && f.Kind != pb.ErrorKind_ERROR_KIND_STALE_EPOCH &&
			f.Kind != pb.ErrorKind_ERROR_KIND_NOT_FOUND && w.faultsStopped {
			w.t.Fatalf("the state machine rejected ChangeReplicas(%s) with %q, want it applied or stale", formatReplicaChange(c.GetChangeReplicas()), f.Message)
		}
	}
}

// submitServiceCommand returns a command that submits a service with small replicas. Revisions
// differ in one environment variable.
func submitServiceCommand(revision int) *pb.Command {
	spec := &pb.JobSpec{Name: "chat", Kind: pb.JobKind_JOB_KIND_SERVICE, Priority: 50, LostAfterMs: 10_000,
		Roles: []*pb.RoleSpec{{Name: "replica", Count: 1, Command: []string{"x"}, Ports: []string{"http"}, Env: map[string]string{"N": fmt.Sprint(revision)},
			Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30, Gpus: 1}}},
		Service: &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 3, DrainMs: 20_000, Scale: &pb.ScaleSpec{Outstanding: 4, DownAfterMs: 20_000}}}
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: "someone", Update: true}}}
}

func simulateServiceWithFaults(t *testing.T, seed int64) {
	w := &clusterSimulation{testController: newTestController(t), random: rand.New(rand.NewSource(seed)), started: map[string]bool{}}
	for i := range 3 {
		w.agents = append(w.agents, &fakeAgent{node: fmt.Sprintf("n-%d", i), tasks: map[string]*fakeTask{}})
	}
	seq := uint64(0)
	for i := range 4000 {
		switch {
		case i%500 == 0:
			w.trySubmitCommand(submitServiceCommand(i / 500))
		case i%150 == 0:
			w.mustApply(submitCommand(t, []string{fmt.Sprintf("job%d", i), "gpus=1", "retries=100", "lost=10000"}))
		case i%20 == 0:
			seq++
			w.reportRandomTraffic(seq)
		}
		w.runRandomEvent()
		if i%50 == 0 {
			if err := state.CheckInvariants(w.log.State()); err != nil {
				t.Fatalf("step %d: CheckInvariants() = %v, want nil", i, err)
			}
		}
	}
	w.faultsStopped = true
	for i := 0; !w.serviceConverged(); i++ {
		w.runRandomEvent()
		if i > 60_000 {
			t.Fatalf("the service has not converged 60,000 steps after the last fault, want all replicas ready: %v\n%s%s", w.loop.Explain(w.ensureService().GetId()), formatState(w.log.State()), w.formatAgents())
		}
	}
	w.mustApply(stopCommand(w.ensureService().Id))
	for i := 0; w.hasUnfinishedJobs() || !w.allResourcesReleased(); i++ {
		w.runRandomEvent()
		if i > 60_000 {
			t.Fatalf("jobs or allocations remain 60,000 steps after the service was stopped, want none:\n%s%s", formatState(w.log.State()), w.formatAgents())
		}
	}
	if err := state.CheckInvariants(w.log.State()); err != nil {
		t.Fatal(err)
	}
}

// trySubmitCommand applies a submit command and tolerates its rejection, because the previous service may
// still be stopping.
func (w *clusterSimulation) trySubmitCommand(c *pb.Command) {
	w.applyEntry(c)
	w.loop.Step(controller.StateChanged{State: w.log.State()}, w.now)
}

// ensureService returns the running service. If the service was stopped, it submits a new one. It
// returns nil while the old service is still stopping.
func (w *clusterSimulation) ensureService() *pb.Job {
	for j := range w.log.State().Services() {
		if j.State == pb.JobState_JOB_STATE_RUNNING {
			return j
		}
	}
	w.trySubmitCommand(submitServiceCommand(0))
	return nil
}

// reportRandomTraffic sends a traffic report with a few requests for each replica that accepts
// requests.
func (w *clusterSimulation) reportRandomTraffic(seq uint64) {
	st := w.log.State()
	r := &pb.ReportTrafficRequest{GatewayId: "g", Seq: seq, Index: st.Index()}
	for j := range st.Services() {
		s := &pb.ServiceTraffic{JobId: j.Id, Waiting: int32(w.random.Intn(3)), Arrived: 5}
		for c := range st.Replicas(j.Id) {
			if c.Replica.Ready && c.Replica.RetireMs == 0 {
				s.Replicas = append(s.Replicas, &pb.ReplicaTraffic{JobId: c.Id, Outstanding: int32(w.random.Intn(8)), Ended: 5, EngineWaiting: -1})
			}
		}
		r.Services = append(r.Services, s)
	}
	w.loop.ReportTraffic(r)
}

// serviceConverged reports whether the service has converged to its desired replicas.
func (w *clusterSimulation) serviceConverged() bool {
	j := w.ensureService()
	if j == nil {
		return false
	}
	ready := int32(0)
	for c := range w.log.State().Replicas(j.Id) {
		if c.Replica.Revision != j.Serving.Revision || c.Replica.RetireMs > 0 || !c.Replica.Ready {
			return false
		}
		ready++
	}
	return ready == j.Serving.Replicas && j.Serving.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE
}
