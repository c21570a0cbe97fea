package serve

import (
	"fmt"
	"os"
	"testing"

	"llmos/test/harness/wait"
)

// waitForModel waits until a service answers with the weights that model saved under the given key,
// and names them by the version number.
func (s *servingCluster) waitForModel(service string, model *testModel, key, version int64) {
	s.T.Helper()
	want, _ := model.hashes.Load(key)
	wait.NoError(s.T, func() error {
		a, err := askEngine(s.Ctx, s.gateways[0], s.key, service, version)
		if err == nil && (a.SHA != want || a.Version != version) {
			return fmt.Errorf("the answer is %+v, want version %d with the hash %s", a, version, want)
		}
		return err
	})
}

func TestServicesAndEvaluationsFindModel(t *testing.T) {
	const actor, critic, final = 1, 2, 3
	s := startSmallCluster(t)
	model, dir := newTestModel(t), t.TempDir()
	model.save(dir+"/base", 0, "w", "")
	s.mustRunCLI("data", "push", dir+"/base", "base")
	model.save(dir+"/step-1/actor", actor, "w", "")
	model.save(dir+"/step-1/critic", critic, "w", "")
	model.save(dir+"/final", final, "w", "")
	const trainer = copyingTrainer + `; cp $1/final/config.json $1/final/model.safetensors .`
	const evaluate = `sha256sum < $LLMOS_RESUME_MODEL/model.safetensors; echo step $LLMOS_RESUME_STEP`
	for name, patterns := range map[string]string{"named": "[step-*/critic, .]", "ambiguous": "[step-*/*, .]", "unnamed": "[]"} {
		s.mustRunCLI("run", s.writeFile("train.yaml", `{name: %s, command: [sh, -c, %q, sh, %q], resources: {cpu: 10m},
  checkpoint: {path: out, model: %s, each: {name: evaluate, command: %q, resources: {cpu: 10m}}}}`, name, trainer, dir, patterns, evaluate))
		s.mustRunCLI("serve", s.writeFile("policy.yaml", "{%s, inputs: [base]}", engineFields(name+"-policy", 1, "{follow: "+name+", initial: base, reload: /reload}")))
	}
	waitForEvaluation := func(id string, key int64) {
		hash, _ := model.hashes.Load(key)
		s.WaitForLog(id, fmt.Sprintf("%s  -\nstep 1", hash))
	}

	const problem = "the checkpoint has several models (step-1/actor, step-1/critic); select one with checkpoint.model in the training job"
	s.WaitForOutput(problem, "why", "ambiguous-policy")
	s.WaitForOutput("services and evaluations get no model for step 1: "+problem, "why", "ambiguous-1")
	for name, key := range map[string]int64{"named": critic, "unnamed": actor} {
		s.waitForModel(name+"-policy", model, key, 1)
		waitForEvaluation(name+"-evaluate-1", key)
	}

	s.Must(os.WriteFile(dir+"/end", nil, 0o644))
	for _, name := range []string{"named", "ambiguous", "unnamed"} {
		s.waitForModel(name+"-policy", model, final, 1)
		waitForEvaluation(name+"-evaluate-2", final)
	}
}
