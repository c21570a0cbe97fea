package gateway

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// userFieldOfRequest returns the "user" member of a request's body.
func userFieldOfRequest(req *http.Request) string {
	var body struct{ User string }
	text, _ := io.ReadAll(req.Body)
	_ = json.Unmarshal(text, &body)
	return body.User
}

// TestLongAnswerIsHedgedOnlyIfEngineIsStuck holds one request on a replica while another replica
// answers a later request. The second sample of the held request would come back at once.
func TestLongAnswerIsHedgedOnlyIfEngineIsStuck(t *testing.T) {
	for _, c := range []struct {
		name, engine, progressPath string
		progressStatus             int
		singleTokenFails           bool
		want                       string
	}{
		{"vLLM works", "vllm", "/health_generate", 200, true, "first sample"},
		{"stream: vLLM works", "vllm", "/health_generate", 200, true, "first sample"},
		{"stream: other server generates a token", "", "", 0, false, "first sample"},
		{"stream: vLLM sleeps", "vllm", "/health_generate", 503, false, "second sample"},
		{"llama.cpp works", "llama.cpp", "/slots", 200, true, "first sample"},
		{"engine behind a script works", "", "/health_generate", 200, true, "first sample"},
		{"other server generates a token", "", "", 0, false, "first sample"},
		{"vLLM sleeps", "vllm", "/health_generate", 503, false, "second sample"},
		{"other server generates nothing", "", "", 0, true, "second sample"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r := startTestGateway(t)
			r.progressTimeout = longTimeout
			var samples atomic.Int32
			held, release, checked := make(chan struct{}), make(chan struct{}), make(chan struct{}, 100)
			engine := func(w http.ResponseWriter, req *http.Request) {
				switch user := userFieldOfRequest(req); {
				case req.URL.Path == c.progressPath:
					w.WriteHeader(c.progressStatus)
					checked <- struct{}{}
				case req.Method == "GET":
					http.NotFound(w, req)
				case strings.HasPrefix(user, "llmos-check-"):
					if checked <- struct{}{}; c.singleTokenFails {
						panic(http.ErrAbortHandler)
					}
				case user == "long" && samples.Add(1) == 1:
					close(held)
					select {
					case <-release:
						_, _ = io.WriteString(w, "first sample")
					case <-req.Context().Done():
					}
				case user == "long":
					_, _ = io.WriteString(w, "second sample")
				}
			}
			r.addService("m", &pb.ServiceSpec{Engine: c.engine}, startHTTPEngine(t, engine), startHTTPEngine(t, engine))
			answer := make(chan string, 1)
			long := fmt.Sprintf(`,"user":"long","stream":%t`, strings.HasPrefix(c.name, "stream"))
			go func() {
				resp, body := r.postChatCompletion("m", long)
				_ = resp.Body.Close()
				answer <- body
			}()
			<-held
			r.postChatCompletion("m", `,"user":"short"`)
			// A second check shows that the gateway has used the result of the first check.
			for checks := 0; ; {
				select {
				case <-checked:
					if checks++; checks == 2 && c.want == "first sample" {
						close(release)
					}
					continue
				case got := <-answer:
					if got != c.want {
						t.Errorf("the long-running request returned %q, want %q", got, c.want)
					}
				}
				break
			}
		})
	}
}

// TestLongTailedSamplesAreNotReplaced sends 2,000 requests to engines whose answer lengths have a
// Pareto distribution. Each client must get the sample that an engine drew first.
func TestLongTailedSamplesAreNotReplaced(t *testing.T) {
	if testing.Short() {
		t.Skip("the engines generate for about 10 s")
	}
	const requests, replicas, tokenTime, maxTokens = 2000, 4, 2 * time.Millisecond, 1500
	var mu sync.Mutex
	random, drawn := rand.New(rand.NewPCG(1, 2)), map[string][]int{}
	var checks atomic.Int32
	engine := func(w http.ResponseWriter, req *http.Request) {
		user := userFieldOfRequest(req)
		if req.Method == "GET" {
			if req.URL.Path == "/health_generate" {
				checks.Add(1)
			}
			return
		}
		mu.Lock()
		tokens := int(min(1/(1-random.Float64()), maxTokens))
		drawn[user] = append(drawn[user], tokens)
		mu.Unlock()
		select {
		case <-time.After(time.Duration(tokens) * tokenTime): // simulates generation
			fmt.Fprint(w, tokens)
		case <-req.Context().Done():
		}
	}
	r := startTestGateway(t)
	r.progressTimeout = longTimeout
	var addrs []string
	for range replicas {
		addrs = append(addrs, startHTTPEngine(t, engine))
	}
	r.addService("m", &pb.ServiceSpec{Engine: "vllm"}, addrs...)
	var next atomic.Int32
	var clients sync.WaitGroup
	answers := make([]string, requests)
	for range replicas {
		clients.Go(func() {
			for i := next.Add(1) - 1; i < requests; i = next.Add(1) - 1 {
				_, answers[i] = r.postChatCompletion("m", fmt.Sprintf(`,"user":"%d"`, i))
			}
		})
	}
	clients.Wait()
	mu.Lock()
	defer mu.Unlock()
	long := 0
	for i, got := range answers {
		samples := drawn[fmt.Sprint(i)]
		if len(samples) != 1 || got != fmt.Sprint(samples[0]) {
			t.Errorf("request %d: the engines generated the samples %v and the client received %s, want one sample that reaches the client",
				i, samples, got)
		} else if samples[0] >= 500 {
			long++
		}
	}
	t.Logf("%d of %d samples had at least 500 tokens; the gateway checked an engine %d times", long, requests, checks.Load())
}

// TestSlowPrefillIsNotHedged uses servers that answer no check while they read a long prompt.
func TestSlowPrefillIsNotHedged(t *testing.T) {
	for name, singleThread := range map[string]bool{"the token times out": false, "the progress path times out": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startTestGateway(t)
			r.progressTimeout = 50 * time.Millisecond
			var copies atomic.Int32
			held, release, timedOut := make(chan struct{}), make(chan struct{}), make(chan struct{}, 100)
			engine := func(w http.ResponseWriter, req *http.Request) {
				switch user := userFieldOfRequest(req); {
				case req.Method == "GET" && !singleThread:
					http.NotFound(w, req)
				case req.URL.Path == "/health_generate" || strings.HasPrefix(user, "llmos-check-"):
					<-req.Context().Done()
					timedOut <- struct{}{}
				case user == "long" && copies.Add(1) == 1:
					close(held)
					select {
					case <-release:
						_, _ = io.WriteString(w, "first copy")
					case <-req.Context().Done():
					}
				case user == "long":
					_, _ = io.WriteString(w, "second copy")
				default:
					<-time.After(20 * time.Millisecond) // simulates a slow prefill, from which the gateway learns the rate
				}
			}
			r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, engine), startHTTPEngine(t, engine))
			answer := make(chan string, 1)
			go func() {
				resp, body := r.postChatCompletion("m", `,"user":"long","stream":true,"system":"`+strings.Repeat("word ", 200_000)+`"`)
				_ = resp.Body.Close()
				answer <- body
			}()
			<-held
			short, _ := r.postChatCompletion("m", `,"user":"short"`)
			_ = short.Body.Close()
			// A later check shows that the gateway has used the results of the earlier checks.
			for checks := 0; ; {
				select {
				case <-timedOut:
					if checks++; checks == 3 {
						close(release)
					}
				case got := <-answer:
					if got != "first copy" || copies.Load() != 1 {
						t.Errorf("the engines got %d copies and the client got %q, want only the first copy", copies.Load(), got)
					}
					return
				}
			}
		})
	}
}
