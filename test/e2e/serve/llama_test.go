package serve

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// llamaEnv names the directory that install_llama.sh has filled.
const llamaEnv = "LLMOS_TEST_LLAMA"

// TestLlamaServerWorksWithOfficialClients serves SmolLM2-135M with conda-forge's llama-server,
// which requires an API key of its own.
func TestLlamaServerWorksWithOfficialClients(t *testing.T) {
	dir := os.Getenv(llamaEnv)
	if dir == "" {
		t.Skip("make e2e-llama installs llama.cpp and runs this test")
	}
	requireEngines(t)
	s := startCluster(t)
	var err error
	if s.program, err = filepath.EvalSymlinks(filepath.Join(dir, "engine/bin/llama-server")); err != nil {
		t.Fatal(err)
	}
	deploy := func(flags ...string) {
		s.mustRunCLI(append([]string{"serve", "--name", "smollm2", "--memory", "2Gi", "--workdir", t.TempDir(), "--", s.program, "--api-key", "engine-key", "--threads", "1", "--ctx-size", "8192",
			"--model", filepath.Join(s.root, "bin/engines/smollm2/model.gguf")}, flags...)...)
		s.WaitForJob("smollm2", "a replica", hasReadyReplicas(1))
	}
	deploy()
	t.Run("lm-eval", func(t *testing.T) { runLMEvalThroughGateway(t, s, filepath.Join(dir, "clients/bin/lm-eval")) })

	deploy("--ignore-eos") // a stream then lasts until the test kills the engine
	for _, client := range []string{"openai", "anthropic"} {
		replica := s.readyReplica("smollm2").GetJob()
		cmd := exec.CommandContext(s.Ctx, filepath.Join(dir, "clients/bin/python"), "test/e2e/serve/clients/streams.py", client)
		cmd.Dir, cmd.Stderr, cmd.Env = s.root, os.Stderr, append(os.Environ(), "GATEWAY="+s.gateways[0], "API_KEY="+s.key)
		out, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		var lines []string
		for in := bufio.NewScanner(out); in.Scan(); {
			if lines = append(lines, in.Text()); in.Text() == "streaming" {
				s.killProgram(replica.GetId())
			}
		}
		if err := cmd.Wait(); err != nil || len(lines) != 4 {
			t.Fatalf("streams.py %s ended with the error %v and printed %q, want success and 4 lines", client, err, lines)
		}
		t.Logf("%s: %s", client, strings.Join(lines, "\n"))
		if !strings.Contains(lines[0], "Tokyo") || !strings.Contains(lines[1], "Tokyo") {
			t.Errorf("the %s client's responses are %q, want both to contain Tokyo", client, lines[:2])
		}
		if !strings.HasPrefix(lines[3], "raised") || !strings.Contains(lines[3], "the replica closed the connection in the middle of the response") {
			t.Errorf("the %s client printed %q after the replica was killed, want it to raise the gateway's error", client, lines[3])
		}
		s.WaitForJob(replica.GetId(), "the killed replica to finish", func(v *pb.JobView) bool { return v.GetJob().GetFinishedMs() > 0 })
		s.WaitForJob("smollm2", "a new replica", hasReadyReplicas(1))
	}
}

// runLMEvalThroughGateway runs lm-eval with a local task file through both forms of the gateway's URL.
func runLMEvalThroughGateway(t *testing.T, s *servingCluster, lmEval string) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"capitals.jsonl": `{"country":"Japan","capital":"Tokyo"}` + "\n" + `{"country":"France","capital":"Paris"}` + "\n",
		"capitals.yaml": `task: capitals
dataset_path: json
dataset_kwargs: {data_files: {test: capitals.jsonl}}
test_split: test
output_type: generate_until
doc_to_text: "What is the capital of {{country}}?"
doc_to_target: capital
generation_kwargs: {max_gen_toks: 30, temperature: 0, until: ["\n"]}
filter_list:
  - name: city
    filter: [{function: regex, regex_pattern: "is ([A-Z][a-z]+)"}, {function: take_first}]
metric_list: [{metric: exact_match}]
`,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, prefix := range []string{"", "/services/smollm2"} {
		output := t.TempDir()
		cmd := exec.CommandContext(s.Ctx, lmEval, "--model", "local-chat-completions", "--apply_chat_template", "--include_path", ".", "--tasks", "capitals", "--output_path", output,
			"--model_args", fmt.Sprintf("model=smollm2,num_concurrent=2,base_url=%s%s/v1/chat/completions", s.gateways[0], prefix))
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "OPENAI_API_KEY="+s.key, "HF_HOME="+t.TempDir(), "HF_HUB_OFFLINE=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("lm-eval failed with %v, want success; output:\n%s", err, out)
		}
		files, _ := filepath.Glob(filepath.Join(output, "*", "results*.json"))
		if len(files) != 1 {
			t.Fatalf("lm-eval wrote the result files %q, want one", files)
		}
		var report struct{ Results map[string]map[string]any }
		text, err := os.ReadFile(files[0])
		if err == nil {
			err = json.Unmarshal(text, &report)
		}
		if score := report.Results["capitals"]["exact_match,city"]; err != nil || score != 1.0 {
			t.Errorf("lm-eval through %s/v1 scored %v (error %v), want 1", prefix, score, err)
		}
	}
}
