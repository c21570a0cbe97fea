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

// said is the JSON output of a script in the clients directory, with the model's responses.
type said struct {
	Models        []string
	Answers       []string
	Tokens        []int
	Streamed      string
	Pieces        int
	Alike, Unlike float64
	Unknown       string
}

// facts lists the word that must appear in the answer to each of the clients' questions.
var facts = []string{"Tokyo", "Paris"}

// TestRealModelAnswersOpenAIClients serves SmolLM2-135M with the command from the README, and
// queries it with the OpenAI clients for Python and Node. Both must get correct answers that match
// those from a direct request to the engine.
func TestRealModelAnswersOpenAIClients(t *testing.T) {
	s := newSite(t)
	s.run(strings.Fields(s.readme("bin/llmos serve"))[1:]...)
	v := s.until("smollm2", "replicas", ready(2))
	t.Logf("%s serves %s", v.GetJob().GetId(), v.GetJob().GetSpec().GetService())

	engines := filepath.Join(s.root, "bin", "engines")
	python, node := []string{filepath.Join(engines, "python/bin/python"), "test/serve/clients/ask.py"}, []string{"node", "test/serve/clients/ask.mjs"}
	byPython := s.ask(s.doors[0], python)
	byNode := s.ask(s.doors[1], node)
	direct := s.ask(s.engine("smollm2"), python)
	for i, fact := range facts {
		if !strings.Contains(byPython.Answers[i], fact) {
			t.Errorf("the model answers %q, want %q in it", byPython.Answers[i], fact)
		}
	}
	if byPython.Streamed != byPython.Answers[0] || byPython.Pieces < 5 {
		t.Errorf("in %d pieces came %q, at once %q", byPython.Pieces, byPython.Streamed, byPython.Answers[0])
	}
	if byPython.Alike < byPython.Unlike+0.1 {
		t.Errorf("texts that mean the same are %.2f alike, others %.2f", byPython.Alike, byPython.Unlike)
	}
	for _, told := range []string{byPython.Unknown, byNode.Unknown} {
		if !strings.Contains(told, "available models: smollm2") {
			t.Errorf("who asks for an unknown model is told %q, want the names of those that there are", told)
		}
	}
	for name, other := range map[string]said{"Node": byNode, "the engine itself": direct} {
		other.Alike, other.Unlike = byPython.Alike, byPython.Unlike // Ignore the similarity scores, whose last digits differ between clients.
		other.Unknown = byPython.Unknown                            // error texts differ by client, and the engine accepts any model name
		if !reflect.DeepEqual(other, byPython) {
			t.Errorf("%s says %+v, and Python got %+v", name, other, byPython)
		}
	}
	t.Logf("%q; texts that mean the same are %.2f alike, others %.2f", byPython.Answers, byPython.Alike, byPython.Unlike)
}

// readme returns the command in the README that starts with begin.
func (s *site) readme(begin string) string {
	s.t.Helper()
	src, err := os.ReadFile(filepath.Join(s.root, "README.md"))
	if err != nil {
		s.t.Fatal(err)
	}
	for _, line := range strings.Split(string(src), "\n") {
		if strings.HasPrefix(line, begin) && strings.Contains(line, "smollm2") {
			return line
		}
	}
	s.t.Fatalf("the README has no line that begins with %q", begin)
	return ""
}

// ask runs a client script against a gateway and returns the script's results.
func (s *site) ask(door string, client []string) said {
	s.t.Helper()
	cmd := exec.CommandContext(s.ctx, client[0], client[1:]...)
	cmd.Dir = s.root
	cmd.Env = append(os.Environ(), "OPENAI_BASE_URL="+door+"/v1", "OPENAI_API_KEY="+s.key, "LLMOS_OPENAI="+filepath.Join(s.root, "bin/engines/node"))
	var errors strings.Builder
	cmd.Stderr = &errors
	out, err := cmd.Output()
	if err != nil {
		s.t.Fatalf("%s: %v: %s", client, err, errors.String())
	}
	var a said
	if err := json.Unmarshal(out, &a); err != nil {
		s.t.Fatalf("%s printed %q: %v", client, out, err)
	}
	if len(a.Answers) != len(facts) {
		s.t.Fatalf("%s got %d answers", client, len(a.Answers))
	}
	return a
}
