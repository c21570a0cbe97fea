package serve

import (
	"os"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// startRun submits the job rl, whose service rollout follows the saves that appear in dir.
func (s *servingCluster) startRun(dir, fields string, args ...string) {
	rollout := strings.Replace(engineFields("rollout", 1, "{initial: base, reload: /reload}"), " lost_after: 5s,", "", 1)
	file := s.writeFile("rl.yaml", `{name: rl, command: [sh, -c, %q, sh, %q], checkpoint: {path: out}, resources: {cpu: 10m},
  services: [{%s, inputs: [base]}], %s}`, "echo started; "+copyingTrainer, dir, rollout, fields)
	s.mustRunCLI(append(append([]string{"run"}, args...), file)...)
}

// askRollout returns the answer of the run's engine, once the engine has the given version.
func (s *servingCluster) askRollout(model *testModel, version int64) engineAnswer {
	s.T.Helper()
	replica := s.waitForWeights("rl-rollout", 1, version)[0]
	answer, err := askEngine(s.Ctx, "http://"+replica.Addr, "", "rollout", 0)
	s.Must(err)
	if want, _ := model.hashes.Load(version); answer.SHA != want {
		s.T.Errorf("the engine answered %+v, want version %d with the hash %s", answer, version, want)
	}
	return answer
}

// pushBaseAndSave pushes the base model, and returns a directory with the first save for copyingTrainer.
func (s *servingCluster) pushBaseAndSave(model *testModel) (dir string) {
	dir = s.T.TempDir()
	model.save(dir+"/base", 0, "w", "")
	model.save(dir+"/step-1", 1, "w", "")
	s.mustRunCLI("data", "push", dir+"/base", "base")
	return dir
}

func TestRunFromStoreServesStoredWeights(t *testing.T) {
	s := startSmallCluster(t)
	model := newTestModel(t)
	dir := s.pushBaseAndSave(model)
	store := t.TempDir()
	s.startRun(dir, "store: "+store)
	s.askRollout(model, 1)
	s.Must(os.WriteFile(dir+"/end", nil, 0o644))
	s.WaitForOutput("rl-1", "checkpoints", "--store", store, "rl")
	s.WaitForOutput("cancelled", "why", "rl-rollout-1")

	s.startRun(t.TempDir(), "store: "+store, "--resume", "store:rl-1")
	s.WaitForLog("rl-2", "started")
	s.askRollout(model, 1)
}

func TestRestoredClusterAdoptsLoadedWeights(t *testing.T) {
	s := startSmallCluster(t)
	model := newTestModel(t)
	dir := s.pushBaseAndSave(model)
	s.startRun(dir, "")
	s.askRollout(model, 1)
	s.mustRunCLI("backup", dir+"/backup")
	key := s.writeFile("key", "%s", s.mustRunCLI("backup", "key"))
	model.save(dir+"/step-2", 2, "w", "")
	before := s.askRollout(model, 2)

	s.Servers[0].Kill()
	_, _, err := s.Restore(s.Ctx, dir+"/backup", "--key", key)
	s.Must(err)
	s.Must(s.WaitReady(s.Ctx))
	s.API.Close()
	s.API, err = s.Client()
	s.Must(err)
	s.api = pb.NewClusterServiceClient(s.API)
	s.askRollout(model, 2)
	s.mustRunCLI("resume")
	model.save(dir+"/step-3", 3, "w", "")
	if after := s.askRollout(model, 3); after.Task != before.Task {
		t.Errorf("task %s answers after the restore, want %s", after.Task, before.Task)
	}
}

func TestRunFailsIfItsStartingWeightsAreRejected(t *testing.T) {
	s := startSmallCluster(t)
	model := newTestModel(t)
	dir := s.pushBaseAndSave(model)
	s.startRun(dir, "")
	s.askRollout(model, 1)
	model.save(dir+"/step-2", 2, "other", "")
	s.WaitForOutput("version 2 was rejected", "why", "rl-1")
	s.mustRunCLI("stop", "rl-1")
	s.WaitForOutput("cancelled", "why", "rl-rollout-1")

	s.mustRunCLI("run", "--continue", "rl-1")
	s.WaitForOutput("service rollout rejected the weights from which the job resumes", "why", "rl-2")
}
