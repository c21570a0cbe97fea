package cluster_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"llmos/fsm/state"
	"llmos/proto/client"
	"llmos/test/cluster"
)

// These constants size the submit load. The submits arrive in equal waves, and the leader is killed
// in the middle of every wave except the last.
const (
	stormSubmits = 500
	stormClients = 8
	stormKills   = 4
	wave         = stormSubmits / (stormKills + 1)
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
	storm := &storm{t: t, jobs: map[string]string{}, ended: make(chan struct{}, stormSubmits)}
	permits := make(chan struct{}, stormSubmits)
	var clients sync.WaitGroup
	for i := range stormClients {
		api := c.NewClient()
		clients.Go(func() {
			for n := i; n < stormSubmits; n += stormClients {
				<-permits
				storm.submit(api, n)
			}
		})
	}
	terms := map[uint64]bool{}
	for range stormKills {
		for range wave {
			permits <- struct{}{}
		}
		for range wave / 2 {
			<-storm.ended
		}
		leader := c.Leader()
		terms[termOf(leader)] = true
		c.Kill(leader)
		c.Leader() // wait for the two remaining servers to elect a leader
		leader.Start()
		for range wave - wave/2 {
			<-storm.ended
		}
	}
	for range stormSubmits - stormKills*wave {
		permits <- struct{}{}
	}
	clients.Wait()
	if len(terms) != stormKills {
		t.Errorf("%d leaders were killed in %d terms", stormKills, len(terms))
	}
	s := c.WaitSameState()
	storm.judge(s)
	storm.repeat(c.NewClient(), c)
	if again := c.WaitSameState(); again.Hash() != s.Hash() {
		t.Error("repeated requests changed the state")
	}
}

type storm struct {
	t     *testing.T
	ended chan struct{} // receives one value per completed submit

	mu   sync.Mutex
	jobs map[string]string // acknowledged job ID by idempotency key
}

// submit sends request number n until it is acknowledged.
func (s *storm) submit(api *client.Client, n int) {
	ctx, cancel := context.WithTimeout(context.Background(), cluster.WaitTimeout)
	defer cancel()
	key := fmt.Sprintf("r-%d", n)
	resp, err := api.SubmitJob(ctx, request(key, job(fmt.Sprintf("job%d", n), 1, 1, 0)))
	if err != nil {
		s.t.Errorf("submit %s: %v", key, err)
	}
	s.mu.Lock()
	s.jobs[key] = resp.GetJobId()
	s.mu.Unlock()
	s.ended <- struct{}{}
}

// judge checks that the jobs in the state match the acknowledged submits.
func (s *storm) judge(st *state.State) {
	s.t.Helper()
	keys := map[string]string{}
	for j := range st.Jobs() {
		if other, ok := keys[j.RequestId]; ok {
			s.t.Errorf("request %s made two jobs, %s and %s", j.RequestId, other, j.Id)
		}
		keys[j.RequestId] = j.Id
	}
	for key, id := range s.jobs {
		if keys[key] != id {
			s.t.Errorf("request %s was acknowledged as job %s, and is job %q", key, id, keys[key])
		}
	}
	if len(keys) != len(s.jobs) {
		s.t.Errorf("%d jobs are there, %d were acknowledged", len(keys), len(s.jobs))
	}
}

// repeat sends every 25th request again with its original idempotency key.
func (s *storm) repeat(api *client.Client, c *cluster.Cluster) {
	s.t.Helper()
	for n := 0; n < stormSubmits; n += 25 {
		key := fmt.Sprintf("r-%d", n)
		resp, err := api.SubmitJob(c.Context(), request(key, job(fmt.Sprintf("job%d", n), 1, 1, 0)))
		if err != nil || resp.JobId != s.jobs[key] || !resp.RepeatedRequest {
			s.t.Errorf("request %s again: %v, %v, want job %s", key, resp, err, s.jobs[key])
		}
	}
}
