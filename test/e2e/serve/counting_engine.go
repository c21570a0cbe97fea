package serve

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// countingEngine is a fake inference engine for loads that a real model could not sustain on two
// cores. It responds to a chat completion by counting from 1 to max_tokens, so a client can detect
// missing or duplicate tokens. Otherwise it behaves like llama.cpp's server: /health fails during
// loading, /metrics is available, and SIGTERM cuts off responses in progress.
type countingEngine struct {
	pause    time.Duration // delay between two numbers
	loadedAt time.Time
	running  atomic.Int64
	name     string // returned as system_fingerprint
	fault    engineFault
}

// Environment variables that make the test binary run as a countingEngine task.
const (
	countPauseEnv  = "COUNT_PAUSE" // delay between numbers; setting it selects the countingEngine
	countLoadEnv   = "COUNT_LOAD"  // simulated model loading time
	countFaultsEnv = "COUNT_ILLS"  // directory through which replicas claim faults; empty for no faults
)

// runCountingEngine serves requests until the task is stopped.
func runCountingEngine() error {
	c := &countingEngine{name: os.Getenv("LLMOS_JOB_ID")}
	var err error
	if c.pause, err = time.ParseDuration(os.Getenv(countPauseEnv)); err != nil {
		return err
	}
	load, err := time.ParseDuration(os.Getenv(countLoadEnv))
	if err != nil {
		return err
	}
	c.loadedAt = time.Now().Add(load)
	if c.fault, err = claimFault(os.Getenv(countFaultsEnv)); err != nil {
		return err
	}
	l, err := net.Listen("tcp", net.JoinHostPort(os.Getenv("LLMOS_HOST"), os.Getenv("LLMOS_PORT_HTTP")))
	if err != nil {
		return err
	}
	log.Printf("counting at %s", l.Addr())
	return http.Serve(l, c)
}

func (c *countingEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == "/metrics":
		_, _ = fmt.Fprintf(w, "llamacpp:requests_processing %d\nllamacpp:requests_deferred 0\n", c.running.Load())
	case time.Now().Before(c.loadedAt):
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = io.WriteString(w, `{"error":{"message":"Loading model","type":"unavailable_error","code":503}}`)
	case r.URL.Path == "/health":
		_, _ = io.WriteString(w, `{"status":"ok"}`)
	case r.URL.Path == "/v1/chat/completions":
		c.chat(w, r)
	default:
		http.NotFound(w, r)
	}
}

// chatRequest holds the request fields that countingEngine uses.
type chatRequest struct {
	Model     string `json:"model"`
	MaxTokens int    `json:"max_tokens"`
	Stream    bool   `json:"stream"`
	User      string `json:"user"`
}

// chatChunk is a stream event or a complete response. A complete response sets Message instead of
// Delta in its choices.
type chatChunk struct {
	ID          string       `json:"id"`
	Object      string       `json:"object"`
	Model       string       `json:"model"`
	Fingerprint string       `json:"system_fingerprint"`
	Choices     []chatChoice `json:"choices"`
	Usage       *chatUsage   `json:"usage,omitempty"`
	Error       *chatError   `json:"error,omitempty"` // set by the gateway if the response ends early
}

type chatChoice struct {
	Index        int          `json:"index"`
	Delta        *chatMessage `json:"delta,omitempty"`
	Message      *chatMessage `json:"message,omitempty"`
	FinishReason *string      `json:"finish_reason"`
}

type chatMessage struct {
	Role    string `json:"role,omitempty"`
	Content string `json:"content"`
}

type chatUsage struct {
	PromptTokens     int `json:"prompt_tokens"`
	CompletionTokens int `json:"completion_tokens"`
	TotalTokens      int `json:"total_tokens"`
}

type chatError struct {
	Message string `json:"message"`
	Type    string `json:"type"`
}

func (c *countingEngine) chat(w http.ResponseWriter, r *http.Request) {
	c.running.Add(1)
	defer c.running.Add(-1)
	var request chatRequest
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if c.fault.trigger(w, r, request) {
		return
	}
	stop := "stop"
	answer := chatChunk{ID: "chatcmpl-1", Object: "chat.completion.chunk", Model: request.Model, Fingerprint: c.name}
	send := func(choice chatChoice) {
		answer.Choices = []chatChoice{choice}
		b, err := json.Marshal(answer)
		if err != nil {
			panic(err) // cannot fail for these types
		}
		if request.Stream {
			_, _ = fmt.Fprintf(w, "data: %s\n\n", b)
			_ = http.NewResponseController(w).Flush()
			return
		}
		_, _ = w.Write(b)
	}
	var numbers strings.Builder
	if request.Stream {
		w.Header().Set("Content-Type", "text/event-stream")
	}
	for n := 1; n <= request.MaxTokens; n++ {
		select {
		case <-r.Context().Done():
			return
		case <-time.After(c.pause):
		}
		if request.Stream {
			send(chatChoice{Delta: &chatMessage{Content: strconv.Itoa(n) + " "}})
		} else {
			fmt.Fprint(&numbers, n, " ")
		}
	}
	answer.Usage = &chatUsage{PromptTokens: 1, CompletionTokens: request.MaxTokens, TotalTokens: 1 + request.MaxTokens}
	if request.Stream {
		send(chatChoice{Delta: &chatMessage{}, FinishReason: &stop})
		_, _ = io.WriteString(w, "data: [DONE]\n\n")
		return
	}
	answer.Object = "chat.completion"
	send(chatChoice{Message: &chatMessage{Role: "assistant", Content: numbers.String()}, FinishReason: &stop})
}
