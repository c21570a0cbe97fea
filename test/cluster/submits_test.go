package cluster_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"llmos/fsm/state"
	"llmos/proto/client"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

// These constants size the submit load. The submits arrive in equal waves, and the leader is killed
// in the middle of every wave except the last.
const (
	totalSubmits   = 500
	submitClients  = 8
	leaderKills    = 4
	submitsPerWave = totalSubmits / (leaderKills + 1)
)

// TestAcknowledgedSubmitsSurviveLeaderKills repeatedly kills the leader while eight clients submit
// jobs. Each acknowledged job must exist exactly once, a repeated idempotency key must return the
// same job, and all servers must have the same state.
func TestAcknowledgedSubmitsSurviveLeaderKills(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	c := cluster.Start(t, 3)
	load := &submitLoad{t: t, jobs: map[string]string{}, ended: make(chan struct{}, totalSubmits)}
	permits := make(chan struct{}, totalSubmits)
	var clients sync.WaitGroup
	for i := range submitClients {
		api := c.NewClient()
		clients.Go(func() {
			for n := i; n < totalSubmits; n += submitClients {
				<-permits
				load.submit(api, n)
			}
		})
	}
	terms := map[uint64]bool{}
	for range leaderKills {
		for range submitsPerWave {
			permits <- struct{}{}
		}
		for range submitsPerWave / 2 {
			<-load.ended
		}
		leader := c.Leader()
		terms[termOf(leader)] = true
		c.Kill(leader)
		c.Leader() // wait for the two remaining servers to elect a leader
		leader.Start()
		for range submitsPerWave - submitsPerWave/2 {
			<-load.ended
		}
	}
	for range totalSubmits - leaderKills*submitsPerWave {
		permits <- struct{}{}
	}
	clients.Wait()
	if len(terms) != leaderKills {
		t.Errorf("the %d killed leaders had %d different terms, want one term each", leaderKills, len(terms))
	}
	s := c.WaitSameState()
	load.checkJobsMatchAcknowledgedSubmits(s)
	load.resendWithSameIdempotencyKeys(c.NewClient(), c)
	if again := c.WaitSameState(); again.Hash() != s.Hash() {
		t.Error("the state hash changed after repeated requests, want no change")
	}
}

type submitLoad struct {
	t     *testing.T
	ended chan struct{} // receives one value per completed submit

	mu   sync.Mutex
	jobs map[string]string // acknowledged job ID by idempotency key
}

// submit sends request number n until it is acknowledged.
func (s *submitLoad) submit(api *client.Client, n int) {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	key := fmt.Sprintf("r-%d", n)
	resp, err := api.SubmitJob(ctx, newSubmitRequest(key, newJobSpec(fmt.Sprintf("job%d", n), 1, 1, 0)))
	if err != nil {
		s.t.Errorf("SubmitJob(%s) failed: %v", key, err)
	}
	s.mu.Lock()
	s.jobs[key] = resp.GetJobId()
	s.mu.Unlock()
	s.ended <- struct{}{}
}

// checkJobsMatchAcknowledgedSubmits checks that the jobs in the state match the acknowledged submits.
func (s *submitLoad) checkJobsMatchAcknowledgedSubmits(st *state.State) {
	s.t.Helper()
	keys := map[string]string{}
	for j := range st.Jobs() {
		if other, ok := keys[j.RequestId]; ok {
			s.t.Errorf("request %s created the jobs %s and %s, want one job", j.RequestId, other, j.Id)
		}
		keys[j.RequestId] = j.Id
	}
	for key, id := range s.jobs {
		if keys[key] != id {
			s.t.Errorf("request %s created job %q, want the acknowledged job %s", key, keys[key], id)
		}
	}
	if len(keys) != len(s.jobs) {
		s.t.Errorf("the state has %d jobs, want the %d acknowledged jobs", len(keys), len(s.jobs))
	}
}

// resendWithSameIdempotencyKeys sends every 25th request again with its original idempotency key.
func (s *submitLoad) resendWithSameIdempotencyKeys(api *client.Client, c *cluster.Cluster) {
	s.t.Helper()
	for n := 0; n < totalSubmits; n += 25 {
		key := fmt.Sprintf("r-%d", n)
		resp, err := api.SubmitJob(c.Context(), newSubmitRequest(key, newJobSpec(fmt.Sprintf("job%d", n), 1, 1, 0)))
		if err != nil || resp.JobId != s.jobs[key] || !resp.RepeatedRequest {
			s.t.Errorf("the repeated request %s returned %v, %v, want job %s", key, resp, err, s.jobs[key])
		}
	}
}
