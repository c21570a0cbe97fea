package batch

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// BenchmarkLargeRequest runs a batch with one request of 20 MB against a mock gateway.
func BenchmarkLargeRequest(b *testing.B) {
	const sentence = `The \"quick\" brown fox jumps over the lazy dog, and then the fox runs into the forest.\n`
	text := strings.Repeat(sentence, 20e6/len(sentence))
	prepare := func(b *testing.B, completion string) Config {
		response := []byte(`{"choices": [{"text": "` + completion + `"}], "usage": {"prompt_tokens": 1}}`)
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet {
				fmt.Fprint(w, `{"data": [{"id": "m"}]}`)
				return
			}
			_, _ = io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Length", fmt.Sprint(len(response)))
			_, _ = w.Write(response)
		}))
		b.Cleanup(server.Close)
		dir := b.TempDir()
		cfg := Config{Input: filepath.Join(dir, "in.jsonl"), Output: filepath.Join(dir, "out.jsonl"), Gateways: []string{server.URL}}
		line := `{"custom_id": "1", "url": "/v1/completions", "body": {"model": "m", "prompt": "` + text + `"}}` + "\n"
		if err := os.WriteFile(cfg.Input, []byte(line), 0o600); err != nil {
			b.Fatal(err)
		}
		b.SetBytes(int64(len(line)))
		b.ReportAllocs()
		return cfg
	}
	run := func(b *testing.B, cfg Config) {
		_ = os.Remove(cfg.Output)
		if p, err := Run(b.Context(), cfg); err != nil || p.Succeeded != 1 || p.PromptTokens != 1 {
			b.Fatalf("Run() = %+v, %v, want 1 successful request with 1 prompt token", p, err)
		}
	}
	for _, c := range []struct{ name, completion string }{{"SmallResponse", "ok"}, {"LargeResponse", text}} {
		b.Run(c.name, func(b *testing.B) {
			cfg := prepare(b, c.completion)
			for b.Loop() {
				run(b, cfg)
			}
		})
	}
	// The Batch API also validates the input before the run, and splits the output after the run.
	b.Run("BatchAPI", func(b *testing.B) {
		cfg := prepare(b, text)
		for b.Loop() {
			if _, _, err := validateInput(cfg); err != nil {
				b.Fatal(err)
			}
			run(b, cfg)
			if p, err := splitOutput(cfg, io.Discard, io.Discard, requestError{}); err != nil || p.Succeeded != 1 {
				b.Fatalf("splitOutput() = %+v, %v, want 1 successful request", p, err)
			}
		}
	})
}
