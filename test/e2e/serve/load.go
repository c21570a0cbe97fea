package serve

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// loadGenerator sends concurrent streaming requests to a countingEngine through all gateways of a
// cluster. Like a client of a DNS name with several addresses, it moves to the next gateway when
// one is unreachable.
type loadGenerator struct {
	gateways []string // base URLs, without /v1
	key      string
	model    string

	mu       sync.Mutex
	stats    loadStats
	ended    int           // total number of finished requests
	progress chan struct{} // closed and replaced whenever a request finishes
}

func newLoadGenerator(model, key string, gateways ...string) *loadGenerator {
	return &loadGenerator{model: model, key: key, gateways: gateways, progress: make(chan struct{})}
}

// loadStats summarizes the outcomes of requests.
type loadStats struct {
	completed    int             // responses that completed
	aborted      int             // responses that started and then ended with an error event
	disconnected int             // responses that started and then lost the connection because the gateway was killed
	failovers    int             // attempts to use an unreachable gateway
	failures     []string        // all other outcomes; must be empty
	firstToken   []time.Duration // time to the first token of each request
	byReplica    map[string]int  // response count by replica job ID
}

func (s *loadStats) String() string {
	slices.Sort(s.firstToken)
	at := func(part float64) time.Duration {
		if len(s.firstToken) == 0 {
			return 0
		}
		return s.firstToken[int(part*float64(len(s.firstToken)-1))].Round(100 * time.Microsecond)
	}
	return fmt.Sprintf("%d requests: %d whole, %d cut with an error event, %d lost with their gateway, %d refused or wrong; %d failovers from an unreachable gateway; first number after %v (p50), %v (p99); by %d replicas",
		s.completed+s.aborted+s.disconnected+len(s.failures), s.completed, s.aborted, s.disconnected, len(s.failures), s.failovers, at(0.5), at(0.99), len(s.byReplica))
}

// run keeps n requests in flight until ctx is done, and then waits for them to finish.
func (l *loadGenerator) run(ctx context.Context, n int) {
	var clients sync.WaitGroup
	for i := range n {
		clients.Go(func() {
			random := rand.New(rand.NewPCG(1, uint64(i)))
			client := &http.Client{Transport: &http.Transport{DialContext: (&net.Dialer{Timeout: 5 * time.Second}).DialContext}}
			defer client.CloseIdleConnections()
			for at := i; ctx.Err() == nil; {
				at = l.doRequest(client, at, 5+random.IntN(40))
			}
		})
	}
	clients.Wait()
}

// takeStats returns the statistics collected since the previous call and resets them.
func (l *loadGenerator) takeStats() loadStats {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.stats
	l.stats = loadStats{}
	return t
}

// waitForRequests waits until n more requests have finished.
func (l *loadGenerator) waitForRequests(ctx context.Context, n int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for until := l.ended + n; l.ended < until; {
		grown := l.progress
		l.mu.Unlock()
		select {
		case <-grown:
		case <-ctx.Done():
		}
		l.mu.Lock()
		if ctx.Err() != nil {
			return fmt.Errorf("stopped waiting with %d requests still unfinished: %w", until-l.ended, ctx.Err())
		}
	}
	return nil
}

func (l *loadGenerator) record(f func(t *loadStats)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f(&l.stats)
	l.ended++
	close(l.progress)
	l.progress = make(chan struct{})
}

// doRequest sends one request, starting at gateway index at and skipping unreachable gateways. It
// returns the index of the gateway that responded.
func (l *loadGenerator) doRequest(client *http.Client, at, numbers int) int {
	began := time.Now()
	// Make each request unique, like real traffic. Gateways quarantine a request body that was in
	// flight when replicas crashed.
	body, err := json.Marshal(map[string]any{"model": l.model, "stream": true, "max_tokens": numbers, "user": strconv.FormatUint(rand.Uint64(), 36),
		"messages": []map[string]string{{"role": "user", "content": "Count to " + strconv.Itoa(numbers)}}})
	if err != nil {
		panic(err) // cannot fail for these types
	}
	moved := 0
	var res *http.Response
	for ; moved < 10*len(l.gateways); moved++ {
		if res, err = l.send(client, l.gateways[at%len(l.gateways)], body); err == nil {
			break
		}
		at++
	}
	if err != nil {
		l.record(func(t *loadStats) { t.failures = append(t.failures, "no gateway is reachable: "+err.Error()) })
		return at
	}
	defer res.Body.Close()
	a := verifyStream(res, numbers)
	l.record(func(t *loadStats) {
		t.failovers += moved
		if t.byReplica == nil {
			t.byReplica = map[string]int{}
		}
		if a.replica != "" {
			t.byReplica[a.replica]++
		}
		if !a.first.IsZero() {
			t.firstToken = append(t.firstToken, a.first.Sub(began))
		}
		switch {
		case a.err == nil:
			t.completed++
		case errors.Is(a.err, errAborted) && a.seen > 0:
			t.aborted++
		case errors.Is(a.err, errDisconnected) && a.seen > 0:
			t.disconnected++
		default:
			t.failures = append(t.failures, fmt.Sprintf("after %d of %d numbers: %v", a.seen, numbers, a.err))
		}
	})
	return at
}

func (l *loadGenerator) send(client *http.Client, gateway string, body []byte) (*http.Response, error) {
	req, err := http.NewRequest(http.MethodPost, gateway+"/v1/chat/completions", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if l.key != "" {
		req.Header.Set("Authorization", "Bearer "+l.key)
	}
	return client.Do(req)
}

// Errors for a response that started but did not complete.
var (
	errAborted      = errors.New("an error event ended the answer")
	errDisconnected = errors.New("the connection broke")
)

// streamResult is the outcome of one request.
type streamResult struct {
	seen    int       // numbers received in the correct order
	first   time.Time // arrival time of the first number
	replica string
	err     error // nil if the response is complete
}

// verifyStream reads a countingEngine stream and checks that it counts from 1 to numbers.
func verifyStream(res *http.Response, numbers int) (a streamResult) {
	if res.StatusCode != http.StatusOK {
		b, _ := io.ReadAll(io.LimitReader(res.Body, 1<<10))
		a.err = fmt.Errorf("status %d: %s", res.StatusCode, bytes.TrimSpace(b))
		return a
	}
	finished := false
	lines := bufio.NewScanner(res.Body)
	for lines.Scan() {
		data, isData := strings.CutPrefix(lines.Text(), "data: ")
		var event chatChunk
		switch {
		case !isData:
		case data == "[DONE]":
			if !finished || a.seen != numbers {
				a.err = errors.New("it said that it was done too early")
			}
			return a
		case json.Unmarshal([]byte(data), &event) != nil:
			a.err = fmt.Errorf("this is no event: %q", data)
			return a
		case event.Error != nil:
			a.err = fmt.Errorf("%w: %s", errAborted, event.Error.Message)
			return a
		case len(event.Choices) == 1 && event.Choices[0].FinishReason != nil:
			finished = true
		case len(event.Choices) != 1 || event.Choices[0].Delta == nil || strings.TrimSpace(event.Choices[0].Delta.Content) != strconv.Itoa(a.seen+1):
			a.err = fmt.Errorf("this does not come after %d: %q", a.seen, data)
			return a
		default:
			if a.seen++; a.seen == 1 {
				a.first, a.replica = time.Now(), event.Fingerprint
			}
		}
	}
	if a.err = lines.Err(); a.err != nil {
		a.err = fmt.Errorf("%w: %w", errDisconnected, a.err)
		return a
	}
	a.err = errors.New("the answer ended without an error or [DONE]")
	return a
}
