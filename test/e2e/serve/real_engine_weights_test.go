package serve

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

func TestRealVLLMFollowsWeights(t *testing.T) {
	e := newRealEngine(t, "vllm", "LLMOS_TEST_VLLM")
	e.checkFollowsTraining(e.vllmEnv(), append([]string{"${LLMOS_WEIGHTS}"}, vllmArgs...))
}

func TestRealSGLangFollowsWeights(t *testing.T) {
	e := newRealEngine(t, "sglang", "LLMOS_TEST_SGLANG")
	e.checkFollowsTraining(e.sglangEnv(), append([]string{"--model-path", "${LLMOS_WEIGHTS}"}, sglangArgs...))
}

// checkFollowsTraining compares the engine's greedy answers with those of transformers for three versions. A
// second client sends requests during the reloads.
func (e *realEngine) checkFollowsTraining(env, engineArgs []string) {
	t, dir := e.T, e.T.TempDir()
	e.mustRunCLI("data", "push", e.dir+"/model", "base")
	e.mustRunCLI("run", e.writeFile("train.yaml", `{name: train, workdir: %q, command: [%q, %q, %q, %[1]q], checkpoint: {path: out}, env: {OMP_NUM_THREADS: "1"}}`,
		dir, e.dir+"/bin/python", filepath.Join(e.root, "test/e2e/serve/engines/make_versions.py"), e.dir+"/model"))
	envFields := strings.ReplaceAll(strings.Join(slices.Concat(env, commonEngineEnv), `", `), "=", `: "`) + `"`
	e.mustRunCLI("serve", e.writeFile("m.yaml", `{name: m, workdir: %q, command: ["%s"], env: {%s}, inputs: [base], resources: {gpus: 1, cpu: 500m},
  service: {weights: {follow: train, initial: base, update: together}}}`, t.TempDir(),
		strings.Join(slices.Concat([]string{filepath.Join(e.dir, "bin", e.name), "serve"}, engineArgs, []string{"--dtype=float32"}), `", "`), envFields))
	e.WaitForJob("m", "a ready replica", hasReadyReplicas(1))
	task := e.readyReplica("m").Tasks[0].Id

	var answer struct{ Choices []struct{ Text string } }
	const body = `{"model":"m","prompt":"Hi","max_tokens":8,"temperature":0}`
	ctx, stop := context.WithCancel(e.Ctx)
	var client sync.WaitGroup
	defer func() { stop(); client.Wait() }()
	client.Go(func() {
		for ctx.Err() == nil {
			if _, _, err := postWithVersion(ctx, e.gateways[1], e.key, body, 0); err != nil && ctx.Err() == nil {
				t.Errorf("a request during the updates failed: %v", err)
				return
			}
		}
	})
	seen := map[string]bool{}
	for version := int64(1); version <= 3; version++ {
		e.Must(os.WriteFile(fmt.Sprintf("%s/save-%d", dir, version), nil, 0o644))
		e.waitForWeights("m", 1, version)
		text, named, err := postWithVersion(e.Ctx, e.gateways[0], e.key, body, version)
		e.Must(err)
		want, err := os.ReadFile(fmt.Sprintf("%s/answer-%d", dir, version))
		e.Must(err)
		if e.decodeJSON(text, &answer); answer.Choices[0].Text != string(want) || named != fmt.Sprint(version) || seen[string(want)] {
			t.Errorf("version %s answered %q, want version %d with the new answer %q", named, answer.Choices[0].Text, version, want)
		}
		seen[string(want)] = true
		t.Logf("version %s answered %q", named, answer.Choices[0].Text)
	}
	if now := e.readyReplica("m").Tasks[0].Id; now != task {
		t.Errorf("the replica's task changed from %s to %s, want no restart", task, now)
	}
}
