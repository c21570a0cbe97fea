package serve

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// wantCallResults has the results that the OpenAI clients for Python and Node must get from the
// echo engine. The keys are the call names in clients/every.py.
var wantCallResults = map[string]any{
	"chat":                         "You said: hello",
	"chat, streamed":               []any{"You ", "said: ", "hello"},
	"chat, usage of a stream":      []any{5.0},
	"tools":                        []any{"weather", `{"city":"Paris"}`},
	"tools, streamed":              []any{"weather"},
	"chat.retrieve":                "You said: keep this",
	"chat.messages":                []any{"i"},
	"chat.update":                  object{"a": "b"},
	"chat.delete":                  true,
	"completions":                  "Once and so on",
	"completions, streamed":        "Once and so on",
	"responses":                    "You said: one",
	"responses, streamed":          "You said: one",
	"responses, going on":          "You said: two, after one",
	"responses.retrieve":           "You said: one",
	"responses.retrieve, streamed": "You said: one",
	"responses.input_items":        []any{"i"},
	"responses.cancel":             "cancelled",
	"responses.delete":             "",
	"responses.input_tokens":       4.0,
	"embeddings":                   []any{[]any{1.0, 0.5}, []any{3.0, 0.5}},
	"embeddings, as numbers":       []any{1.0, 0.5},
	"models":                       []any{"org/scribe"},
	"models.retrieve":              "org/scribe",
	"transcriptions":               "5 bytes of sound",
	"translations":                 "7 bytes of sound",
	"speech":                       "hello",
	"images.edit":                  "MyBieXRlcw==",
	"images":                       "YSBjYXQ=",
	"moderations":                  true,
	"files.retrieve":               []any{"in.jsonl", "batch", "processed"},
	"files.list":                   true,
	"files.content":                3.0,
	"files, at another gateway":    []any{3.0, true},
	"batches":                      []any{"completed", 3.0, 2.0, 1.0, "test"},
	"batches, answers":             []any{[]any{"one", "You said: one"}, []any{"two", "You said: two"}},
	"batches, errors":              "wrong",
	"batches.list":                 true,
	"batches, a bad line":          []any{1.0, "the request has no custom_id"},
	"batches.cancel":               wantedClientError{"BadRequestError", "because its status is completed"},
	"files.delete":                 true,
	"files.delete, again":          wantedClientError{"NotFoundError", "there is no file"},
	"a model that is not there":    wantedClientError{"NotFoundError", "available models: org/scribe"},
	"a wrong key":                  wantedClientError{"AuthenticationError", "llmos key create"},
	"a wrong request":              wantedClientError{"BadRequestError", "that is wrong"},
	"busy at first":                "You said:",
	"azure":                        "You said: hello",
	"azure, embeddings":            []any{1.0, 0.5},
	"azure, models":                []any{"org/scribe"},
	"a request's ID":               "req_",
}

// wantedClientError is an error that a client must raise: its type and a substring of its message.
type wantedClientError struct{ kind, text string }

// wantLangChainResults has the results that the LangChain clients must get.
var wantLangChainResults = map[string]any{
	"invoke": "You said: hello", "stream": "You said: hello", "usage": 5.0, "batch": []any{"You said: a", "You said: b"},
	"tools": []any{[]any{"weather", object{"city": "Paris"}}}, "responses": "You said:", "embeddings": []any{[]any{1.0, 0.5}, []any{3.0, 0.5}},
}

// startEchoService returns a cluster on which two replicas of the echo engine serve the model
// org/scribe.
func startEchoService(t *testing.T) *servingCluster {
	t.Helper()
	requireEngines(t)
	s := startCluster(t)
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "scribe.yaml")
	text := fmt.Sprintf("name: scribe\nservice: {replicas: 2, models: [org/scribe], health: /health}\ncommand: [%q]\nenv: {%s: \"yes\"}\nresources: {cpu: 100m, memory: 64Mi}\n", exe, echoEngineEnv)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	s.mustRunCLI("serve", path)
	s.WaitForJob("scribe", "ready replicas", hasReadyReplicas(2))
	return s
}

// TestOpenAICompatibleClientsWorkThroughGateway runs every supported call of several popular
// clients. The clients use different gateways.
func TestOpenAICompatibleClientsWorkThroughGateway(t *testing.T) {
	s := startEchoService(t)
	standalone, stop := s.startStandaloneGateway(t)
	defer stop()
	others := []string{s.gateways[2], standalone, ""} // These gateways do not store the files that the client uploads.
	engines := filepath.Join(s.root, "bin", "engines")
	python := filepath.Join(engines, "python/bin/python")
	for i, c := range []struct {
		name, needs string // needs is a stamp file that engines.sh writes
		command     []string
		want        map[string]any
	}{
		{"Python", "python-client", []string{python, "test/e2e/serve/clients/every.py", "Python"}, wantCallResults},
		{"Node", "node-client", []string{"node", "test/e2e/serve/clients/every.mjs", "Node"}, wantCallResults},
		{"LangChain", "langchain", []string{python, "test/e2e/serve/clients/chain.py"}, wantLangChainResults},
	} {
		t.Run(c.name, func(t *testing.T) {
			if _, err := os.Stat(filepath.Join(engines, "."+c.needs)); err != nil {
				t.Skipf("%s could not be installed", c.needs)
			}
			cmd := exec.CommandContext(s.Ctx, c.command[0], c.command[1:]...)
			cmd.Dir, cmd.Stderr = s.root, os.Stderr
			cmd.Env = append(os.Environ(), "OPENAI_BASE_URL="+s.gateways[i]+"/v1", "OPENAI_API_KEY="+s.key, "LLMOS_OTHER_DOOR="+others[i]+"/v1", "LLMOS_OPENAI="+filepath.Join(engines, "node"))
			out, err := cmd.Output()
			if err != nil {
				t.Fatalf("the client failed with %v, want success; output:\n%s", err, out)
			}
			checkClientResultsEqual(t, out, c.want)
		})
	}
	t.Run("a page in a browser", s.checkCrossOriginPageCanCallGateway)
	t.Run("behind nginx", s.checkNginxDoesNotBufferStream)
}

// checkClientResultsEqual checks a client's JSON output against the expected results.
func checkClientResultsEqual(t *testing.T, out []byte, want map[string]any) {
	t.Helper()
	var got map[string]any
	if err := json.Unmarshal(out, &got); err != nil {
		t.Fatalf("cannot decode the client's results: %v: %s", err, out)
	}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		if f, ok := want[name].(wantedClientError); ok {
			if text, _ := got[name].(string); !strings.HasPrefix(text, f.kind) || !strings.Contains(text, f.text) {
				t.Errorf("the client's call %q returned %v, want a %s with %q", name, got[name], f.kind, f.text)
			}
		} else if !reflect.DeepEqual(got[name], want[name]) {
			t.Errorf("the client's call %q returned %v, want %v", name, got[name], want[name])
		}
	}
	if len(got) != len(want) {
		t.Errorf("the client reported %d calls, want %d", len(got), len(want))
	}
}
