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

	"llmos/test/e2e/apifuzz"
)

const (
	defaultFuzzDuration = 5 * time.Second // default duration; LLMOS_TEST_REQUESTS overrides it
	requestSeed         = 5384
	fuzzRequestTimeout  = 2 * time.Second // per-request timeout, because some calls stream or wait for a node
	fuzzClients         = 4
)

// TestFuzzedAPIRequestsCauseNoServerError sends random valid and invalid requests generated from
// the OpenAPI document. None may cause an internal error. The agent is stopped first, so that no
// submitted job runs.
func TestFuzzedAPIRequestsCauseNoServerError(t *testing.T) {
	skipIfShort(t)
	duration, err := time.ParseDuration(os.Getenv("LLMOS_TEST_REQUESTS"))
	if err != nil {
		duration = defaultFuzzDuration
	}
	c := startCluster(t, 2, 1, "2xA100-40GB")
	if _, err := c.Run(c.Ctx, "run", "--wait", "--name", "seen", "--", "echo", "@llmos step=1 loss=2"); err != nil {
		t.Fatal(err)
	}
	c.Agents[0].Stop(time.Minute)
	w := newHTTPAPIClient(t, c, c.Servers[1].Addr)
	_, document := w.do("GET", "/api/openapi.json", "")
	ctx, cancel := context.WithTimeout(context.Background(), duration)
	defer cancel()
	var mu sync.Mutex
	statuses := map[int]int{}
	var all sync.WaitGroup
	for i := range fuzzClients {
		from, err := apifuzz.New(document, requestSeed+uint64(i), "seen", "seen-1", "agent1", "vision", "default")
		if err != nil {
			t.Fatal(err)
		}
		all.Go(func() {
			for ctx.Err() == nil {
				r := from.Next()
				if isUnsafeToFuzz(r) {
					continue
				}
				status, output, err := w.send(ctx, r)
				if err != nil {
					t.Errorf("%s %s failed: %v", r.Method, r.Path, err)
					return
				}
				mu.Lock()
				statuses[status]++
				mu.Unlock()
				if status == http.StatusInternalServerError {
					t.Errorf("%s %s returned status 500, want no internal error\nheader: %v\nbody: %s\nresponse: %s", r.Method, r.Path, r.Header, r.Body, output)
				}
			}
		})
	}
	all.Wait()
	t.Logf("responses by status: %v", statuses)
	if status, output := w.do("GET", "/api/v1/status", ""); status != 200 {
		t.Errorf("GET /api/v1/status after the random requests returned %d %s, want 200", status, output)
	}
}

// isUnsafeToFuzz reports whether r could lock the test out of the cluster, or could configure a random
// host as an identity provider or a receiver of notifications.
func isUnsafeToFuzz(r apifuzz.Request) bool {
	path := strings.TrimPrefix(r.Path, "/api/v1/")
	return r.Method != http.MethodGet && (strings.HasPrefix(path, "access") || strings.HasPrefix(path, "notifications/settings"))
}

// send returns the status code and the start of the response body. The status is 0 if the request
// timed out.
func (w *httpAPIClient) send(ctx context.Context, r apifuzz.Request) (status int, output string, err error) {
	ctx, cancel := context.WithTimeout(ctx, fuzzRequestTimeout)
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
