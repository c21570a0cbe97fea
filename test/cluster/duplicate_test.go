package cluster_test

import (
	"sync"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/cluster"
)

func newSubmitRequest(id string, spec *pb.JobSpec) *pb.SubmitJobRequest {
	return &pb.SubmitJobRequest{RequestId: id, Spec: spec}
}

// TestConcurrentDuplicateSubmitsCreateOneJob sends the same request concurrently over eight
// connections spread across all servers.
func TestConcurrentDuplicateSubmitsCreateOneJob(t *testing.T) {
	t.Parallel()
	const connections = 8
	c := cluster.Start(t, 3)
	answers := make([]*pb.SubmitJobResponse, connections)
	ctx, begin := c.Context(), make(chan struct{})
	var calls sync.WaitGroup
	for i := range answers {
		api := c.ClientOf(c.Servers[i%len(c.Servers)])
		calls.Go(func() {
			<-begin
			resp, err := api.SubmitJob(ctx, newSubmitRequest("r-same", newJobSpec("same", 1, 1, 0)))
			if err != nil {
				t.Errorf("SubmitJob() on connection %d failed: %v", i, err)
			}
			answers[i] = resp
		})
	}
	close(begin)
	calls.Wait()
	fresh := 0
	for i, a := range answers {
		if a.GetJobId() != answers[0].GetJobId() {
			t.Errorf("SubmitJob() on connection %d returned job %q, want %q as on connection 0", i, a.GetJobId(), answers[0].GetJobId())
		}
		if !a.GetRepeatedRequest() {
			fresh++
		}
	}
	if fresh != 1 {
		t.Errorf("%d responses report a newly created job, want 1", fresh)
	}
	jobs := 0
	for range c.WaitSameState().Jobs() {
		jobs++
	}
	if jobs != 1 {
		t.Errorf("the state has %d jobs, want 1", jobs)
	}
}
