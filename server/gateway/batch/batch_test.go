package batch

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// fakeGateway is a fake gateway whose behavior a test can override. By default it responds to the
// prompt N with "answer N".
type fakeGateway struct {
	mu            sync.Mutex
	capacity      int // limit on concurrent requests, above which they are rejected; 0 means no limit
	busy          int
	requestCounts map[string]int                                             // number of requests for each prompt
	answer        func(w http.ResponseWriter, prompt string, times int) bool // returns true if it has written the response
	key           string
}

func (d *fakeGateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if d.key != "" && r.Header.Get("Authorization") != "Bearer "+d.key {
		http.Error(w, `{"error": {"message": "no key"}}`, http.StatusUnauthorized)
		return
	}
	if r.URL.Path == "/v1/models" {
		fmt.Fprint(w, `{"object": "list", "data": [{"id": "m"}]}`)
		return
	}
	var body struct{ Model, Prompt string }
	if raw, _ := io.ReadAll(r.Body); json.Unmarshal(raw, &body) != nil || body.Model != "m" || r.Header.Get(priorityHeader) != priorityBatch {
		http.Error(w, "?", http.StatusBadRequest)
		return
	}
	d.mu.Lock()
	if d.requestCounts == nil {
		d.requestCounts = map[string]int{}
	}
	full := d.capacity > 0 && d.busy >= d.capacity
	if !full {
		d.requestCounts[body.Prompt]++
		d.busy++
	}
	times := d.requestCounts[body.Prompt]
	d.mu.Unlock()
	if full {
		http.Error(w, `{"error": {"message": "no room", "code": "no_room"}}`, http.StatusTooManyRequests)
		return
	}
	defer func() { d.mu.Lock(); d.busy--; d.mu.Unlock() }()
	if d.answer != nil && d.answer(w, body.Prompt, times) {
		return
	}
	w.Header().Set("X-Request-Id", "r-"+body.Prompt)
	fmt.Fprintf(w, `{"text": "answer %s <b>", "usage": {"prompt_tokens": 2, "completion_tokens": 3}}`, body.Prompt)
}

// newBatchConfig writes an input file with n requests, and returns a Config that sends them to d.
func newBatchConfig(t testing.TB, d *fakeGateway, n int) Config {
	t.Helper()
	server := httptest.NewServer(d)
	t.Cleanup(server.Close)
	dir := t.TempDir()
	cfg := Config{Input: filepath.Join(dir, "in.jsonl"), Output: filepath.Join(dir, "out.jsonl"), Gateways: []string{server.URL + "/"}, MaxConcurrency: 32, DrainTimeout: 10 * time.Second}
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, `{"custom_id": "r%d", "method": "POST", "url": "/v1/completions", "body": {"model": "m", "prompt": "%d"}}`+"\n\n", i, i)
	}
	if err := os.WriteFile(cfg.Input, []byte(b.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	return cfg
}

// readResults returns the results in the output file by custom ID. It fails the test if an ID
// appears twice.
func readResults(t interface{ Fatalf(string, ...any) }, path string) map[string]resultLine {
	f, err := os.Open(path)
	if err != nil {
		t.Fatalf("opening the output file failed: %v", err)
	}
	defer f.Close()
	out := map[string]resultLine{}
	for s := bufio.NewScanner(f); s.Scan(); {
		var a resultLine
		if err := json.Unmarshal(s.Bytes(), &a); err != nil {
			t.Fatalf("output line %q is not a valid result: %v", s.Text(), err)
		}
		if _, twice := out[a.CustomID]; twice {
			t.Fatalf("the output file has two results for %s, want one", a.CustomID)
		}
		out[a.CustomID] = a
	}
	return out
}

// TestBatchRetriesGatewayErrorsWithoutDuplicateResults checks that every request gets exactly one
// result, although the gateway rejects requests, returns errors and drops connections.
func TestBatchRetriesGatewayErrorsWithoutDuplicateResults(t *testing.T) {
	d := &fakeGateway{capacity: 8, answer: func(w http.ResponseWriter, prompt string, times int) bool {
		switch {
		case strings.HasSuffix(prompt, "7") && times == 1:
			http.Error(w, "broken", http.StatusBadGateway)
		case strings.HasSuffix(prompt, "8") && times == 1:
			conn, _, err := w.(http.Hijacker).Hijack()
			if err == nil {
				conn.Close()
			}
		case prompt == "33":
			http.Error(w, `{"error": {"message": "too long"}}`, http.StatusBadRequest)
		case prompt == "44":
			http.Error(w, "never", http.StatusInternalServerError)
		default:
			return false
		}
		return true
	}}
	cfg := newBatchConfig(t, d, 100)
	typedErr := 0
	cfg.OnProgress = func(Progress) { typedErr++ }
	at, err := Run(t.Context(), cfg)
	if err != nil || at.Succeeded != 98 || at.Failed != 2 || at.Finished() != at.Requests || at.PromptTokens != 2*98 || typedErr < 100 {
		t.Fatalf("Run() = %+v with %d progress calls and error %v, want 98 succeeded, 2 failed, 196 prompt tokens and at least 100 calls", at, typedErr, err)
	}
	got := readResults(t, cfg.Output)
	if a := got["r7"]; len(got) != 100 || a.Response.Status != 200 || a.Response.RequestID != "r-7" || !strings.Contains(string(a.Response.Body), "answer 7 <b>") || a.ID != resultIDFor("r7") {
		t.Errorf("the output has %d results and r7 = %+v, want 100 results and a successful response for r7", len(got), got["r7"])
	}
	if got["r33"].Response.Status != 400 || got["r44"].Response.Status != 500 || d.requestCounts["44"] != maxTries {
		t.Errorf("result r33 = %+v and r44 = %+v after %d tries, want status 400, and status 500 after %d tries", got["r33"].Response, got["r44"].Response, d.requestCounts["44"], maxTries)
	}
	// A second run retries only the request that failed on the replica.
	d.answer = nil
	at, err = Run(t.Context(), cfg)
	if err != nil || at.Resumed != 99 || at.Succeeded != 99 || d.requestCounts["33"] != 1 || d.requestCounts["7"] != 2 || len(readResults(t, cfg.Output)) != 100 {
		t.Errorf("second Run() = %+v, %v, want 99 resumed, 99 succeeded and only r44 sent again", at, err)
	}
}

// TestBatchResumesFromTruncatedOutputFile truncates the output file at random offsets, as a killed
// process might. The next run must send only the requests that have no result.
func TestBatchResumesFromTruncatedOutputFile(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	d := &fakeGateway{}
	cfg := newBatchConfig(t, d, 12)
	if _, err := Run(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	intact, err := os.ReadFile(cfg.Output)
	if err != nil {
		t.Fatal(err)
	}
	rapid.Check(t, func(rt *rapid.T) {
		left := intact[:rapid.IntRange(0, len(intact)).Draw(rt, "bytes left")]
		if err := os.WriteFile(cfg.Output, left, 0o600); err != nil {
			rt.Fatal(err)
		}
		d.requestCounts = nil
		if _, err := Run(t.Context(), cfg); err != nil {
			rt.Fatal(err)
		}
		if got := readResults(rt, cfg.Output); len(got) != 12 || len(d.requestCounts) != 12-strings.Count(string(left), "\n") {
			// A last line that lacks only its newline is complete and is kept.
			if len(got) != 12 || len(d.requestCounts) != 11-strings.Count(string(left), "\n") || !json.Valid(left[strings.LastIndexByte(string(left), '\n')+1:]) {
				rt.Fatalf("the resumed batch has %d results after sending %d requests, want 12 results and only the missing requests sent", len(got), len(d.requestCounts))
			}
		}
	})
}

func TestCanceledBatchKeepsInFlightResultsForResume(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	stop := errors.New("enough")
	d := &fakeGateway{}
	cfg := newBatchConfig(t, d, 200)
	cfg.OnProgress = func(p Progress) {
		if p.Succeeded == 20 {
			cancel(stop)
		}
	}
	at, err := Run(ctx, cfg)
	if !errors.Is(err, stop) || at.Succeeded < 20 || at.Succeeded >= 200 || len(readResults(t, cfg.Output)) != at.Succeeded || len(d.requestCounts) != at.Succeeded {
		t.Fatalf("canceled Run() = %+v after %d requests with error %v, want the cancellation cause and a saved result for each of 20 to 199 requests", at, len(d.requestCounts), err)
	}
	cfg.OnProgress = nil
	if at, err = Run(t.Context(), cfg); err != nil || at.Succeeded != 200 || len(d.requestCounts) != 200 {
		t.Errorf("resumed Run() = %+v after %d requests with error %v, want 200 requests that all succeeded", at, len(d.requestCounts), err)
	}
}

// TestBatchStopsEarlyOnFatalErrors covers a missing model, an unreachable gateway, a concurrent run
// and an unrelated output file. Each must stop the batch before any data is lost.
func TestBatchStopsEarlyOnFatalErrors(t *testing.T) {
	gone := &fakeGateway{answer: func(w http.ResponseWriter, prompt string, _ int) bool {
		http.Error(w, `{"error": {"message": "the model \"m\" does not exist", "code": "model_not_found"}}`, http.StatusNotFound)
		return true
	}}
	cfg := newBatchConfig(t, gone, 50)
	_, err := Run(t.Context(), cfg)
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND || len(readResults(t, cfg.Output)) > 0 {
		t.Errorf("Run() with a removed model returned %v, want a NOT_FOUND error and no results", err)
	}
	cfg.Model = "other"
	if _, err = Run(t.Context(), cfg); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND || !strings.Contains(fault.From(err).Fault.Hint, "the available models are m") {
		t.Errorf("Run() with an unknown model returned %v, want a NOT_FOUND error that lists the available models", err)
	}
	cfg.Model, cfg.Gateways, cfg.UnreachableTimeout = "", []string{"http://127.0.0.1:1"}, time.Millisecond
	if _, err = Run(t.Context(), cfg); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
		t.Errorf("Run() with an unreachable gateway returned %v, want an UNAVAILABLE error", err)
	}
	held, err := openOutput(cfg.Output, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = Run(t.Context(), cfg); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
		t.Errorf("Run() with a locked output file returned %v, want a CONFLICT error", err)
	}
	held.close()
	if err := os.WriteFile(cfg.Output, []byte("a diary\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err = Run(t.Context(), cfg); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID {
		t.Errorf("Run() with an unrelated output file returned %v, want an INVALID error", err)
	}
	if kept, _ := os.ReadFile(cfg.Output); string(kept) != "a diary\n" {
		t.Errorf("the unrelated output file contains %q after Run(), want it unchanged", kept)
	}
}

func TestBatchRefreshesRejectedAPIKeyOnce(t *testing.T) {
	d := &fakeGateway{key: "new"}
	cfg := newBatchConfig(t, d, 20)
	keys := []string{"old", "new"}
	cfg.GetAPIKey = func(_ context.Context, rejected bool) (string, error) {
		if rejected {
			keys = keys[1:]
		}
		return keys[0], nil
	}
	if at, err := Run(t.Context(), cfg); err != nil || at.Succeeded != 20 || len(keys) != 1 {
		t.Errorf("Run() = %+v with API keys %q left and error %v, want 20 succeeded and 1 key left", at, keys, err)
	}
	d.key = "newest"
	_ = os.Remove(cfg.Output)
	cfg.GetAPIKey = func(context.Context, bool) (string, error) { return "new", nil }
	if _, err := Run(t.Context(), cfg); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
		t.Errorf("Run() with a rejected API key returned %v, want a DENIED error", err)
	}
}

func TestInvalidInputLinesAreReportedWithLineNumber(t *testing.T) {
	const good = `{"custom_id": "a", "method": "POST", "url": "/v1/embeddings", "body": {"model": "m", "input": "x"}}`
	for text, want := range map[string]string{
		good + "\n" + good:                                             `line 2: duplicate custom_id "a": already used on line 1`,
		"\n\n{]":                                                       "line 3: the line is not a valid JSON request",
		`{"url": "/v1/completions", "body": {}}`:                       "line 1: the request has no custom_id",
		strings.Replace(good, "POST", "GET", 1):                        `line 1: invalid method "GET"`,
		strings.Replace(good, "/v1/", "http://elsewhere/", 1):          "line 1: invalid url",
		strings.Replace(good, `"model": "m", `, "", 1):                 "line 1: the request body does not specify a model",
		strings.Replace(good, `"input"`, `"stream": true, "input"`, 1): "line 1: batch requests do not support streaming",
		`{"custom_id": "a", "url": "/v1/completions"}`:                 "line 1: the request has no body",
		`{"custom_id": "a", "url": "/v1/completions", "body": null}`:   "line 1: the request has no body",
		`{"custom_id": "a", "url": "/v1/completions", "body": []}`:     "line 1: the line is not a valid JSON request",
		"{" + strings.Repeat(`"": 0,`, maxMembers) + good[1:]:          "line 1: the line is not a valid JSON request: an object has more than 10000 members",
		"": "the input file contains no requests",
	} {
		if _, err := scanInput(strings.NewReader(text), &Config{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("scanInput(%q) returned %v, want an error that contains %q", text, err, want)
		}
	}
	var count *InputErrors
	if _, err := scanInput(strings.NewReader(strings.Repeat("x\n", 50)), &Config{}); !errors.As(err, &count) || len(count.Lines) != maxReportedErrors || count.Omitted != 30 {
		t.Errorf("scanInput() of 50 invalid lines returned %v, want %d lines reported and 30 omitted", err, maxReportedErrors)
	}
	c, err := scanInput(strings.NewReader(strings.Replace(good, `"model": "m", `, "", 1)+"\n"+strings.Replace(good, `"a"`, `"b"`, 1)), &Config{Model: "other"})
	if err != nil || len(c.ids) != 2 || len(c.models) != 1 || c.models[0] != "other" {
		t.Errorf("scanInput() with a model override = %+v, %v, want 2 requests for the model \"other\"", c, err)
	}
}

// TestRequestThatCrashesReplicasIsNotRetried checks that such a request is sent only once, even if
// the batch is resumed.
func TestRequestThatCrashesReplicasIsNotRetried(t *testing.T) {
	d := &fakeGateway{answer: func(w http.ResponseWriter, prompt string, _ int) bool {
		if prompt == "1" {
			w.Header().Set("X-Should-Retry", "false")
			http.Error(w, `{"error": {"message": "2 replicas ended", "code": "request_ends_replicas"}}`, http.StatusBadGateway)
		}
		return prompt == "1"
	}}
	cfg := newBatchConfig(t, d, 3)
	for range 2 {
		if _, err := Run(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
		got := readResults(t, cfg.Output)
		if len(got) != 3 || got["r1"].Response.Status != http.StatusBadGateway || !strings.Contains(string(got["r1"].Response.Body), "2 replicas ended") || got["r2"].Response.Status != 200 {
			t.Errorf("results = %v, want 3 results with status 502 for r1 and 200 for r2", got)
		}
	}
	if n := d.requestCounts["1"]; n != 1 {
		t.Errorf("the request that crashes replicas was sent %d times, want 1", n)
	}
}
