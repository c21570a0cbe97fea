package cli

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// TestBatchCommandUsesTemporaryAPIKey runs llmos batch against a gateway that requires an API key.
// The command must create the key and delete it afterwards.
func TestBatchCommandUsesTemporaryAPIKey(t *testing.T) {
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch {
		case r.Header.Get("Authorization") != "Bearer sk-llmos-0a1b-secret":
			w.WriteHeader(http.StatusUnauthorized)
		case r.URL.Path == "/v1/models":
			fmt.Fprint(w, `{"data": [{"id": "smollm2"}]}`)
		case strings.Contains(string(body), "bad"):
			http.Error(w, `{"error": {"message": "no"}}`, http.StatusBadRequest)
		default:
			fmt.Fprint(w, `{"usage": {"prompt_tokens": 1500, "completion_tokens": 20}}`)
		}
	}))
	defer gateway.Close()
	s := &fakeServer{status: &pb.ClusterStatus{Gateways: []string{gateway.URL}}}
	a, out, errOut, _ := startFakeServer(t, s)
	file := filepath.Join(t.TempDir(), "ask.jsonl")
	write := func(lines ...string) {
		if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	requestLine := func(id, prompt string) string {
		return fmt.Sprintf(`{"custom_id": %q, "method": "POST", "url": "/v1/completions", "body": {"model": "gpt", "prompt": %q}}`, id, prompt)
	}
	for _, c := range []struct {
		lines []string
		line  string
		code  int
		out   string
		err   string
	}{
		{[]string{requestLine("1", "x"), requestLine("2", "x")}, "batch FILE", clibase.ExitNotFound, "", "no service serves the model gpt\nhint: the available models are smollm2"},
		{[]string{requestLine("1", "x"), requestLine("2", "x")}, "batch FILE --model smollm2", clibase.ExitOK, "2 of 2 requests succeeded in 0s, using 3k prompt tokens and 40 completion tokens\n", ""},
		{[]string{requestLine("1", "x"), requestLine("2", "x")}, "batch FILE --model smollm2", clibase.ExitOK, "2 of 2 requests succeeded (all results are from an earlier run)\n", ""},
		{[]string{requestLine("1", "x"), requestLine("2", "x"), requestLine("3", "bad")}, "batch FILE --model smollm2 -o json", clibase.ExitFailed, `{"requests":3,"answered":2,"failed":1,`, ""},
		{[]string{requestLine("1", "x"), "", "hello", requestLine("1", "x")}, "batch FILE", clibase.ExitInvalid, "", "ask.jsonl:4: duplicate custom_id \"1\": already used on line 1\nllmos: no requests were sent: the file has 2 errors"},
		{[]string{requestLine("1", "x")}, "batch missing.jsonl", clibase.ExitInvalid, "", "no such file"},
	} {
		write(c.lines...)
		out.Reset()
		errOut.Reset()
		code := run(t.Context(), a, strings.Fields(strings.Replace(c.line, "FILE", file, 1)))
		if code != c.code || !strings.Contains(out.String(), c.out) || !strings.Contains(errOut.String(), c.err) {
			t.Errorf("llmos %s: exit code %d, stdout %q, stderr %q; want code %d, stdout with %q and stderr with %q",
				c.line, code, out, errOut, c.code, c.out, c.err)
		}
	}
	if len(s.keys) > 0 {
		t.Errorf("the API keys %v remain after the batch command, want none", s.keys)
	}
}
