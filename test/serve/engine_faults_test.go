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
	illNumbers = 15  // tokens per response, at 20 ms each
	illRounds  = 200 // requests per client, which take about a minute
)

// TestRequestsSucceedWithThreeOfFourReplicasFaulty makes one replica hang, one return errors and
// one crash on a repeated poison request. All other requests must succeed, with one gateway and
// with three. The test logs the worst latency next to that of a healthy service.
func TestRequestsSucceedWithThreeOfFourReplicasFaulty(t *testing.T) {
	for _, doors := range []int{1, 3} {
		t.Run(fmt.Sprint(doors, " gateways"), func(t *testing.T) { threeOfFourAreIll(t, doors) })
	}
}

func threeOfFourAreIll(t *testing.T, doors int) {
	s, ills := newSite(t), t.TempDir()
	s.doors = s.doors[:doors]
	job := s.countJob(20 * time.Millisecond)
	text, err := os.ReadFile(job)
	if err != nil {
		t.Fatal(err)
	}
	four := strings.NewReplacer(fmt.Sprint("replicas: ", countTasks), "replicas: 4", "engine: llama.cpp", "engine: none", "env: {", fmt.Sprintf("env: {%s: %q, ", countFaultsEnv, ills))
	if err := os.WriteFile(job, []byte(four.Replace(string(text))), 0o644); err != nil {
		t.Fatal(err)
	}
	s.run("serve", job)
	s.until("count", "replicas", ready(4))
	well := s.slowestOf("well", illRounds/20)

	if err := os.WriteFile(filepath.Join(ills, activateFaultsFile), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(s.ctx)
	var poisoner sync.WaitGroup
	poisoner.Go(func() {
		again := time.NewTicker(500 * time.Millisecond)
		defer again.Stop()
		for n := 0; ctx.Err() == nil; n++ {
			_ = s.whole(ctx, n, poisonUser) // the result of the poison request does not matter
			<-again.C
		}
	})
	ill := s.slowestOf("ill", illRounds)
	stop()
	poisoner.Wait()
	t.Logf("%d requests, %d at a time: the slowest took %v, and %v while all were well", streams*illRounds, streams, ill, well)
	if struck, _ := filepath.Glob(filepath.Join(ills, "*.struck")); len(struck) != 3 {
		t.Errorf("of three illnesses these have met a request: %v", struck)
	}
}

// slowestOf makes each client send the given number of requests, and returns the highest latency.
func (s *site) slowestOf(name string, rounds int) time.Duration {
	slowest := make([]time.Duration, streams)
	var clients sync.WaitGroup
	for i := range streams {
		clients.Go(func() {
			for n := 0; n < rounds && !s.t.Failed(); n++ {
				began := time.Now()
				if err := s.whole(s.ctx, i, fmt.Sprint(name, "-", i, "-", n)); err != nil {
					s.t.Errorf("request %d of client %d: %v", n, i, err)
				}
				slowest[i] = max(slowest[i], time.Since(began))
			}
		})
	}
	clients.Wait()
	return slices.Max(slowest).Round(time.Millisecond)
}

// whole sends a non-streaming request. A gateway can retry such a request, but cannot recover a
// stream that has already started.
func (s *site) whole(ctx context.Context, door int, user string) error {
	body := fmt.Sprintf(`{"model":"count","max_tokens":%d,"user":%q,"messages":[{"role":"user","content":"Count"}]}`, illNumbers, user)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.doors[door%len(s.doors)]+"/v1/chat/completions", strings.NewReader(body))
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
	if err == nil && (res.StatusCode != http.StatusOK || !strings.Contains(string(answer), fmt.Sprint(" ", illNumbers, " "))) {
		return fmt.Errorf("status %d: %s", res.StatusCode, answer)
	}
	return err
}
