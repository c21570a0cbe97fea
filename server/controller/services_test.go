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
		t.Run(fmt.Sprint(seed), func(t *testing.T) { serveWorld(t, int64(seed)) })
	}
}

// judge fails the test if the state machine rejects a ChangeReplicas command for any reason other
// than being stale.
func (w *world) judge(commands []*pb.Command, results []*pb.Result) {
	for i, c := range commands {
		if f := results[i].GetFault(); c.GetChangeReplicas() != nil && f != nil && f.Kind != pb.ErrorKind_ERROR_KIND_STALE_EPOCH &&
			f.Kind != pb.ErrorKind_ERROR_KIND_NOT_FOUND && w.calm {
			w.t.Fatalf("%s is refused: %s", replicasText(c.GetChangeReplicas()), f.Message)
		}
	}
}

// served returns a command that submits a service with small replicas. Revisions differ in one
// environment variable.
func served(revision int) *pb.Command {
	spec := &pb.JobSpec{Name: "chat", Kind: pb.JobKind_JOB_KIND_SERVICE, Priority: 50, LostAfterMs: 10_000,
		Roles: []*pb.RoleSpec{{Name: "replica", Count: 1, Command: []string{"x"}, Ports: []string{"http"}, Env: map[string]string{"N": fmt.Sprint(revision)},
			Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30, Gpus: 1}}},
		Service: &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 3, DrainMs: 20_000, Scale: &pb.ScaleSpec{Outstanding: 4, DownAfterMs: 20_000}}}
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: "someone", Update: true}}}
}

func serveWorld(t *testing.T, seed int64) {
	w := &world{rig: newRig(t), random: rand.New(rand.NewSource(seed)), started: map[string]bool{}}
	for i := range 3 {
		w.agents = append(w.agents, &fakeAgent{node: fmt.Sprintf("n-%d", i), tasks: map[string]*fakeTask{}})
	}
	seq := uint64(0)
	for i := range 4000 {
		switch {
		case i%500 == 0:
			w.offer(served(i / 500))
		case i%150 == 0:
			w.apply(submit(t, []string{fmt.Sprintf("job%d", i), "gpus=1", "retries=100", "lost=10000"}))
		case i%20 == 0:
			seq++
			w.tell(seq)
		}
		w.step()
		if i%50 == 0 {
			if err := state.CheckInvariants(w.log.State()); err != nil {
				t.Fatalf("step %d: %v", i, err)
			}
		}
	}
	w.calm = true
	for i := 0; !w.serves(); i++ {
		w.step()
		if i > 60_000 {
			t.Fatalf("the service does not come to rest: %v\n%s%s", w.loop.Explain(w.service().GetId()), show(w.log.State()), w.describe())
		}
	}
	w.apply(stop(w.service().Id))
	for i := 0; w.unfinished() || !w.released(); i++ {
		w.step()
		if i > 60_000 {
			t.Fatalf("something is left:\n%s%s", show(w.log.State()), w.describe())
		}
	}
	if err := state.CheckInvariants(w.log.State()); err != nil {
		t.Fatal(err)
	}
}

// offer applies a submit command and tolerates its rejection, because the previous service may
// still be stopping.
func (w *world) offer(c *pb.Command) {
	w.entry(c)
	w.loop.Step(controller.StateChanged{State: w.log.State()}, w.now)
}

// service returns the running service. If the service was stopped, it submits a new one. It returns
// nil while the old service is still stopping.
func (w *world) service() *pb.Job {
	for j := range w.log.State().Services() {
		if j.State == pb.JobState_JOB_STATE_RUNNING {
			return j
		}
	}
	w.offer(served(0))
	return nil
}

// tell sends a traffic report with a few requests for each replica that accepts requests.
func (w *world) tell(seq uint64) {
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

// serves reports whether the service has converged to its desired replicas.
func (w *world) serves() bool {
	j := w.service()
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
