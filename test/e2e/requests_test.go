package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"llmos/test/e2e/drawn"
)

const (
	requestsFor  = 5 * time.Second // default duration; LLMOS_TEST_REQUESTS overrides it
	requestSeed  = 5384
	requestsEach = 2 * time.Second // per-request timeout, because some calls stream or wait for a node
	requesters   = 4
)

// TestFuzzedAPIRequestsCauseNoServerError sends random valid and invalid requests generated from
// the OpenAPI document. None may cause an internal error. The agent is stopped first, so that no
// submitted job runs.
func TestFuzzedAPIRequestsCauseNoServerError(t *testing.T) {
	slow(t)
	patience, err := time.ParseDuration(os.Getenv("LLMOS_TEST_REQUESTS"))
	if err != nil {
		patience = requestsFor
	}
	ctx, c := start(t, 2, 1, "2xA100-40GB")
	if _, err := c.Run(ctx, "run", "--wait", "--name", "seen", "--", "echo", "@llmos step=1 loss=2"); err != nil {
		t.Fatal(err)
	}
	c.Agents[0].Stop(time.Minute)
	w := newWebsite(t, c, c.Servers[1].Addr)
	_, document := w.do("GET", "/api/openapi.json", "")
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	var mu sync.Mutex
	statuses := map[int]int{}
	var all sync.WaitGroup
	for i := range requesters {
		from, err := drawn.New(document, requestSeed+uint64(i), "seen", "seen-1", "agent1", "vision", "default")
		if err != nil {
			t.Fatal(err)
		}
		all.Go(func() {
			for ctx.Err() == nil {
				r := from.Next()
				status, said, err := w.send(ctx, r)
				if err != nil {
					t.Errorf("%s %s: %v", r.Method, r.Path, err)
					return
				}
				mu.Lock()
				statuses[status]++
				mu.Unlock()
				if status == http.StatusInternalServerError {
					t.Errorf("%s %s %v\n%s\n%s", r.Method, r.Path, r.Header, r.Body, said)
				}
			}
		})
	}
	all.Wait()
	t.Logf("answers by their status: %v", statuses)
	if status, said := w.do("GET", "/api/v1/status", ""); status != 200 {
		t.Errorf("after all of them the cluster says %d %s", status, said)
	}
}

// send returns the status code and the start of the response body. The status is 0 if the request
// timed out.
func (w *website) send(ctx context.Context, r drawn.Request) (status int, said string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestsEach)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, r.Method, "https://"+w.addr+r.Path, strings.NewReader(r.Body))
	if err != nil {
		return 0, "", fmt.Errorf("the request cannot be sent: %w", err)
	}
	req.Header = r.Header
	resp, err := w.client.Do(req)
	if err != nil {
		if ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded) {
			return 0, "", nil
		}
		return 0, "", err
	}
	defer resp.Body.Close()
	begin, _ := io.ReadAll(io.LimitReader(resp.Body, 1000)) // a stream may send nothing before the timeout
	return resp.StatusCode, string(begin), nil
}
