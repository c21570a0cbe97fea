package serve

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

// clientResults is the JSON output of a script in the clients directory, with the model's
// responses.
type clientResults struct {
	Models        []string
	Answers       []string
	Tokens        []int
	Streamed      string
	Pieces        int
	Alike, Unlike float64
	Unknown       string
}

// wantAnswerWords lists the word that must appear in the answer to each of the clients' questions.
var wantAnswerWords = []string{"Tokyo", "Paris"}

// TestRealModelAnswersOpenAIClients serves SmolLM2-135M with the command from the README, and
// queries it with the OpenAI clients for Python and Node. Both must get correct answers that match
// those from a direct request to the engine.
func TestRealModelAnswersOpenAIClients(t *testing.T) {
	requireEngines(t)
	s := startCluster(t)
	s.mustRunCLI(strings.Fields(s.documentedCommand("llmos serve"))[1:]...)
	v := s.WaitForJob("smollm2", "ready replicas", hasReadyReplicas(2))
	t.Logf("%s serves %s", v.GetJob().GetId(), v.GetJob().GetSpec().GetService())

	engines := filepath.Join(s.root, "bin", "engines")
	python, node := []string{filepath.Join(engines, "python/bin/python"), "test/e2e/serve/clients/ask.py"}, []string{"node", "test/e2e/serve/clients/ask.mjs"}
	byPython := s.runClient(s.gateways[0], python)
	byNode := s.runClient(s.gateways[1], node)
	direct := s.runClient(s.engineURL("smollm2"), python)
	for i, fact := range wantAnswerWords {
		if !strings.Contains(byPython.Answers[i], fact) {
			t.Errorf("the model responded with %q, want text that contains %q", byPython.Answers[i], fact)
		}
	}
	if byPython.Streamed != byPython.Answers[0] || byPython.Pieces < 5 {
		t.Errorf("the stream returned %d chunks with the text %q, want at least 5 chunks with the non-streaming response %q", byPython.Pieces, byPython.Streamed, byPython.Answers[0])
	}
	if byPython.Alike < byPython.Unlike+0.1 {
		t.Errorf("the embeddings of similar texts have the similarity %.2f, want at least 0.1 more than the %.2f of unrelated texts", byPython.Alike, byPython.Unlike)
	}
	for _, message := range []string{byPython.Unknown, byNode.Unknown} {
		if !strings.Contains(message, "available models: smollm2") {
			t.Errorf("a request for an unknown model returned %q, want the names of the available models", message)
		}
	}
	for name, other := range map[string]clientResults{"Node": byNode, "the engine itself": direct} {
		other.Alike, other.Unlike = byPython.Alike, byPython.Unlike // Ignore the similarity scores, whose last digits differ between clients.
		other.Unknown = byPython.Unknown                            // error texts differ by client, and the engine accepts any model name
		if !reflect.DeepEqual(other, byPython) {
			t.Errorf("%s returned %+v, want the Python client's results %+v", name, other, byPython)
		}
	}
	t.Logf("%q; similarity of related texts: %.2f, of unrelated texts: %.2f", byPython.Answers, byPython.Alike, byPython.Unlike)
}

// documentedCommand returns the command in the serving guide that starts with begin.
func (s *servingCluster) documentedCommand(begin string) string {
	s.T.Helper()
	const page = "docs/serving/deploy.md"
	src, err := os.ReadFile(filepath.Join(s.root, page))
	if err != nil {
		s.T.Fatal(err)
	}
	for _, line := range strings.Split(string(src), "\n") {
		if strings.HasPrefix(line, begin) && strings.Contains(line, "smollm2") {
			return line
		}
	}
	s.T.Fatalf("%s has no smollm2 command that begins with %q, want one", page, begin)
	return ""
}

// runClient runs a client script against a gateway and returns the script's results.
func (s *servingCluster) runClient(gateway string, client []string) clientResults {
	s.T.Helper()
	cmd := exec.CommandContext(s.Ctx, client[0], client[1:]...)
	cmd.Dir = s.root
	cmd.Env = append(os.Environ(), "OPENAI_BASE_URL="+gateway+"/v1", "OPENAI_API_KEY="+s.key, "LLMOS_OPENAI="+filepath.Join(s.root, "bin/engines/node"))
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		s.T.Fatalf("the client %s failed with %v, want success: %s", client, err, stderr.String())
	}
	var a clientResults
	if err := json.Unmarshal(out, &a); err != nil {
		s.T.Fatalf("the client %s printed %q, want JSON results: %v", client, out, err)
	}
	if len(a.Answers) != len(wantAnswerWords) {
		s.T.Fatalf("the client %s returned %d responses, want %d", client, len(a.Answers), len(wantAnswerWords))
	}
	return a
}
