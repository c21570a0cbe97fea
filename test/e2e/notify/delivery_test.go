package notify

import (
	"fmt"
	"net/http"
	"testing"

	"golang.org/x/sync/errgroup"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// TestNotificationsSurviveFailingReceiverAndLeaderKill ends 1,000 jobs. One receiver fails every
// second request, another never responds, and the leader is killed in the middle of a batch.
func TestNotificationsSurviveFailingReceiverAndLeaderKill(t *testing.T) {
	const jobs, killAt = 1000, 651
	c := startCluster(t, rig.Config{Servers: 3, Timing: "fast"})
	reached, killed := make(chan struct{}, 1), make(chan struct{})
	flaky := startReceiver(t, func(n int, _ *http.Request) int {
		if n == killAt {
			reached <- struct{}{}
			select {
			case <-killed:
			case <-t.Context().Done():
			}
		}
		if n%2 == 0 {
			return http.StatusInternalServerError
		}
		return http.StatusOK
	})
	dead := startReceiver(t, func(_ int, r *http.Request) int {
		<-r.Context().Done()
		return http.StatusServiceUnavailable
	})
	addWebhook(c, dead, "dead", "--events", "finished")
	key := addWebhook(c, flaky, "flaky", "--events", "finished")
	c.Must(submitAndStopJobs(c, jobs))

	wait.Receive(t, "the request at which the leader is killed", reached, func(struct{}) bool { return true })
	leader, err := c.Leader(c.Ctx)
	c.Must(err)
	leader.Kill()
	close(killed)
	wait.NoError(t, func() error {
		list, err := pb.NewNotifyServiceClient(c.API).ListDestinations(c.Ctx, &pb.ListDestinationsRequest{})
		if err != nil {
			return err
		}
		if dead, flaky := list.Destinations[0], list.Destinations[1]; flaky.Delivered != jobs || flaky.Pending+flaky.Dropped != 0 || dead.Pending != jobs {
			return fmt.Errorf("ListDestinations() = %v, want %d delivered to flaky and %[2]d pending for dead", list.Destinations, jobs)
		}
		return nil
	})

	bodyOfJob, accepted := map[string]string{}, map[string]int{}
	requests := flaky.received("flaky")
	duplicates := 0
	for _, r := range requests {
		if first, seen := bodyOfJob[r.Data.Job.ID]; seen && first != string(r.body) {
			t.Errorf("a retry has the body %s, want %s", r.body, first)
		}
		if r.header.Get("webhook-id") != r.ID || !r.isSignedWith(key) {
			t.Errorf("message %s has the headers %v, want its ID and a valid signature", r.ID, r.header)
		}
		bodyOfJob[r.Data.Job.ID] = string(r.body)
		if r.accepted {
			duplicates += min(accepted[r.ID], 1)
			accepted[r.ID]++
		}
	}
	if len(accepted) != jobs || len(bodyOfJob) != jobs || duplicates == 0 {
		t.Errorf("the receiver accepted %d IDs for %d jobs with %d duplicates, want %d IDs and jobs, and a duplicate from the new leader", len(accepted), len(bodyOfJob), duplicates, jobs)
	}
	t.Logf("%d requests, %d distinct IDs accepted, %d accepted again after the leader kill", len(requests), len(accepted), duplicates)
}

func submitAndStopJobs(c *fixture.Cluster, count int) error {
	var g errgroup.Group
	g.SetLimit(32)
	for i := range count {
		g.Go(func() error {
			spec := &pb.JobSpec{GenerateName: "job", Roles: []*pb.RoleSpec{{Name: "main", Count: 1, Command: []string{"true"}}}}
			resp, err := c.API.SubmitJob(c.Ctx, &pb.SubmitJobRequest{Spec: spec, RequestId: fmt.Sprint("request-", i)})
			if err != nil {
				return err
			}
			_, err = c.API.StopJob(c.Ctx, &pb.StopJobRequest{JobId: resp.JobId})
			return err
		})
	}
	return g.Wait()
}
