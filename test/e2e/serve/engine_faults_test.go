package serve

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	faultTestTokens        = 15  // tokens per response, at 20 ms each
	faultTestRequests      = 200 // requests per client, which take about a minute
	shortFaultTestRequests = 40
)

// TestRequestsSucceedWithThreeOfFourReplicasFaulty makes one replica hang, one return errors and
// one crash on a repeated poison request. All other requests must succeed, with one gateway and
// with three. The test logs the worst latency next to that of a healthy service.
func TestRequestsSucceedWithThreeOfFourReplicasFaulty(t *testing.T) {
	gatewayCounts := []int{1, 3}
	requests := faultTestRequests
	if os.Getenv(enginesEnv) == "" { // make test-all runs a short variant
		gatewayCounts = []int{3}
		requests = shortFaultTestRequests
	}
	for _, gateways := range gatewayCounts {
		t.Run(fmt.Sprint(gateways, " gateways"), func(t *testing.T) { testFaultyReplicas(t, gateways, requests) })
	}
}

func testFaultyReplicas(t *testing.T, gateways, requests int) {
	s, faultDir := startCluster(t), t.TempDir()
	s.gateways = s.gateways[:gateways]
	job := s.writeCountJobFile(20 * time.Millisecond)
	text, err := os.ReadFile(job)
	if err != nil {
		t.Fatal(err)
	}
	four := strings.NewReplacer(fmt.Sprint("replicas: ", countReplicas), "replicas: 4", "engine: llama.cpp", "engine: none", "env: {", fmt.Sprintf("env: {%s: %q, ", countFaultsEnv, faultDir))
	if err := os.WriteFile(job, []byte(four.Replace(string(text))), 0o644); err != nil {
		t.Fatal(err)
	}
	s.mustRunCLI("serve", job)
	s.WaitForJob("count", "ready replicas", hasReadyReplicas(4))
	healthy := s.measureMaxLatency("healthy", requests/20)

	if err := os.WriteFile(filepath.Join(faultDir, activateFaultsFile), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(s.Ctx)
	var poisoner sync.WaitGroup
	poisoner.Go(func() {
		again := time.NewTicker(500 * time.Millisecond)
		defer again.Stop()
		for n := 0; ctx.Err() == nil; n++ {
			_ = s.sendNonStreamingRequest(ctx, n, poisonUser) // the result of the poison request does not matter
			<-again.C
		}
	})
	faulty := s.measureMaxLatency("faulty", requests)
	stop()
	poisoner.Wait()
	t.Logf("%d requests, %d at a time: the slowest took %v, and %v while all replicas were healthy", concurrentStreams*requests, concurrentStreams, faulty, healthy)
	if triggered, _ := filepath.Glob(filepath.Join(faultDir, "*.struck")); len(triggered) != 3 {
		t.Errorf("the faults %v were triggered, want all 3", triggered)
	}
}

// measureMaxLatency makes each client send the given number of requests, and returns the highest
// latency.
func (s *servingCluster) measureMaxLatency(name string, rounds int) time.Duration {
	slowest := make([]time.Duration, concurrentStreams)
	var clients sync.WaitGroup
	for i := range concurrentStreams {
		clients.Go(func() {
			for n := 0; n < rounds && !s.T.Failed(); n++ {
				began := time.Now()
				if err := s.sendNonStreamingRequest(s.Ctx, i, fmt.Sprint(name, "-", i, "-", n)); err != nil {
					s.T.Errorf("request %d of client %d failed with %v, want a complete response", n, i, err)
				}
				slowest[i] = max(slowest[i], time.Since(began))
			}
		})
	}
	clients.Wait()
	return slices.Max(slowest).Round(time.Millisecond)
}

// sendNonStreamingRequest sends a non-streaming request. A gateway can retry such a request, but cannot
// recover a stream that has already started.
func (s *servingCluster) sendNonStreamingRequest(ctx context.Context, gateway int, user string) error {
	body := fmt.Sprintf(`{"model":"count","max_tokens":%d,"user":%q,"messages":[{"role":"user","content":"Count"}]}`, faultTestTokens, user)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.gateways[gateway%len(s.gateways)]+"/v1/chat/completions", strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+s.key)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	answer, err := io.ReadAll(res.Body)
	if err == nil && (res.StatusCode != http.StatusOK || !strings.Contains(string(answer), fmt.Sprint(" ", faultTestTokens, " "))) {
		return fmt.Errorf("the chat completion returned %d %s, want 200 with all tokens", res.StatusCode, answer)
	}
	return err
}
