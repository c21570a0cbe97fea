package controller_test

import (
	"fmt"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func (r *testController) commitAllProposals() {
	for r.flushEffects(); len(r.inFlight) > 0; {
		r.completeProposals(outcomeApplied)
	}
}

func (r *testController) addServices(names ...string) {
	for _, name := range names {
		r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: &pb.JobSpec{Name: name, Kind: pb.JobKind_JOB_KIND_SERVICE, Service: &pb.ServiceSpec{ReplicasMax: 1},
			Roles: []*pb.RoleSpec{{Name: "replica", Count: 1, Command: []string{"x"}, Ports: []string{"http"}, Resources: &pb.Resources{CpuMilli: 100}}}}}}})
	}
	r.commitAllProposals()
}

// reportAdapterAndCountNames reports an adapter of a service, and returns the number of recorded names.
func (r *testController) reportAdapterAndCountNames(service, name string) int {
	r.sendTrafficReport(fmt.Sprintf(`gateway_id:"g" adapter_changes{job_id:%q add:%q}`, service, name))
	r.commitAllProposals()
	return len(r.log.State().Job(service).Serving.AdapterNames)
}

func TestAdapterChangesAreRateLimitedPerService(t *testing.T) {
	r := newTestController(t)
	r.addServices("busy", "calm")
	for range 30 { // a recorded name does not count against the limit
		r.reportAdapterAndCountNames("busy-1", "sql")
	}
	got := 0
	for i := range 30 {
		got = r.reportAdapterAndCountNames("busy-1", fmt.Sprint("step-", i))
	}
	if got != 10 {
		t.Errorf("a burst of reports records %d names, want 10", got)
	}
	if got := r.reportAdapterAndCountNames("calm-1", "sql"); got != 1 {
		t.Errorf("a report for another service records %d names, want 1", got)
	}
	r.advanceClock(10 * time.Second)
	if got := r.reportAdapterAndCountNames("busy-1", "later"); got != 11 {
		t.Errorf("after a later report, the service has %d names, want 11", got)
	}
}
