package serve

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

func inState(want pb.JobState) func(*pb.JobView) bool {
	return func(v *pb.JobView) bool { return v.GetJob().GetState() == want }
}

// TestRunStartsTogetherAndEndsWithTrainer submits two runs that each need three of four GPUs.
func TestRunStartsTogetherAndEndsWithTrainer(t *testing.T) {
	s := startSmallCluster(t)
	model, dirs := newTestModel(t), []string{t.TempDir(), t.TempDir()}
	model.save(dirs[0]+"/base", 0, "w", "")
	s.mustRunCLI("data", "push", dirs[0]+"/base", "base")
	const printEnv = `printf '["%s","%s","%s"]' $LLMOS_SERVICE_URL_ROLLOUT $LLMOS_SERVICE_KEY $LLMOS_SERVICE_ADDRS_ROLLOUT > $1/env; `
	const evaluate = `sha256sum < $LLMOS_RESUME/model.safetensors; echo step $LLMOS_RESUME_STEP`
	for _, dir := range dirs {
		service := strings.Replace(engineFields("rollout", 2, "{initial: base, reload: /reload}"), "cpu: 10m", "cpu: 10m, gpus: 1", 1)
		each := s.writeFile("evaluate.yaml", `{command: %q, workdir: /, resources: {cpu: 10m, gpus: 2}}`, evaluate)
		s.mustRunCLI("run", s.writeFile("rl.yaml", `{name: rl%d, command: [sh, -c, %q, sh, %q], resources: {cpu: 10m, gpus: 1},
  checkpoint: {path: out, keep: 1, each: %q}, services: [{%s, inputs: [base]}]}`, slices.Index(dirs, dir), printEnv+copyingTrainer, dir, each, service))
	}
	var env [3]string
	wait.NoError(t, func() error { text, _ := os.ReadFile(dirs[0] + "/env"); return json.Unmarshal(text, &env) })
	url, key, addrs := env[0], env[1], strings.Split(env[2], ",")
	ask := func(url string, oldest int64) engineAnswer {
		t.Helper()
		a, err := askEngine(s.Ctx, url, key, "rollout", oldest)
		if err != nil || a.Version < oldest {
			t.Fatalf("%s answered %+v (error: %v), want at least version %d", url, a, err, oldest)
		}
		return a
	}
	if len(addrs) != 2 || ask("http://"+addrs[0], 0).Task == ask("http://"+addrs[1], 0).Task {
		t.Fatalf("the replica addresses are %q, want two different replicas", addrs)
	}
	s.WaitForOutput("starts together with job rl1-1", "why", "rl1-rollout-1_0")
	if _, err := askEngine(s.Ctx, s.gateways[0]+"/services/rl1-rollout-1", key, "rollout", 0); err == nil {
		t.Errorf("the key of one run reaches the service of another, want a rejection")
	}
	if _, err := askEngine(s.Ctx, s.gateways[0], s.key, "rollout", 0); err == nil {
		t.Errorf("another key reaches the run's service by its model name, want a rejection")
	}

	// The evaluations need two GPUs, so they stay pending while the trainer replaces their checkpoints.
	for version := int64(1); version <= 2; version++ {
		model.save(fmt.Sprintf("%s/step-%d", dirs[0], version), version, "w", "")
		s.Must(model.check(ask(url, version), version))
	}
	s.WaitForOutput("service rl0-rollout-1: 2 of 2 replicas ready; the weights are at version 2", "why", "rl0-1")
	if out := s.mustRunCLI("ps", "rl0-1"); !regexp.MustCompile(`\nrl0-1 .*\n  rl0-rollout-1 .* 2/2 .*weights version 2`).MatchString(out) {
		t.Errorf("llmos ps printed this table, want the service below its job:\n%s", out)
	}
	killed := ask("http://"+addrs[0], 0).Task
	s.Must(s.Agents[slices.IndexFunc(s.Agents, func(a *rig.Process) bool { return a.HasTask(killed) })].KillTask(killed))
	wait.For(t, "the address to lead to the restarted replica", func() bool {
		a, err := askEngine(s.Ctx, "http://"+addrs[0], "", "rollout", 0)
		return err == nil && a.Task != killed && a.Version == 2
	})

	s.Must(os.WriteFile(dirs[0]+"/end", nil, 0o644))
	if v := s.WaitForJob("rl0-1", "success", inState(pb.JobState_JOB_STATE_SUCCEEDED)); v.Job.Epoch != 1 {
		t.Errorf("the trainer finished in attempt %d, want 1", v.Job.Epoch)
	}
	s.WaitForJob("rl0-rollout-1", "its end", inState(pb.JobState_JOB_STATE_CANCELLED))
	s.WaitForJob("rl1-1", "its start", inState(pb.JobState_JOB_STATE_RUNNING))
	s.mustRunCLI("stop", "rl1-1")
	for version := int64(1); version <= 2; version++ {
		id := fmt.Sprintf("rl0-evaluate-%d", version)
		hash, _ := model.hashes.Load(version)
		s.WaitForLog(id, fmt.Sprintf("%s  -\nstep %d", hash, version))
		if v := s.WaitForJob(id, "success", inState(pb.JobState_JOB_STATE_SUCCEEDED)); v.Job.SavedMs != 0 {
			t.Errorf("%s keeps the checkpoint at step %d, want it released", id, v.Job.SavedStep)
		}
	}
}

func TestRunFailsIfItsServiceCannotStart(t *testing.T) {
	s := startSmallCluster(t)
	s.mustRunCLI("run", s.writeFile("rl.yaml", `{name: rl, command: "true", services: [{name: reward, command: "echo no reward model; exit 7"}]}`))
	v := s.WaitForJob("rl-1", "failure", inState(pb.JobState_JOB_STATE_FAILED))
	if !strings.Contains(v.Job.Reason, "the replicas of service reward keep exiting") || v.Job.StartedMs != 0 || v.Job.ExitCode != 1 {
		t.Errorf("the job ended with code %d and the reason %q, want code 1, the failure of its service and no start", v.Job.ExitCode, v.Job.Reason)
	}
	if out := s.mustRunCLI("logs", "rl-1"); !regexp.MustCompile(`reward\.\d.* no reward model`).MatchString(out) {
		t.Errorf("llmos logs printed %q, want the output of the last replica", out)
	}
}

func TestResumedRunStartsWithWeightsOfItsCheckpoint(t *testing.T) {
	s := startSmallCluster(t)
	model, dir := newTestModel(t), t.TempDir()
	model.save(dir+"/base", 0, "w", "")
	model.save(dir+"/step-1", 1, "w", "")
	s.mustRunCLI("data", "push", dir+"/base", "base")
	s.mustRunCLI("run", "--wait", s.writeFile("first.yaml", `{name: first, command: "cd $LLMOS_CHECKPOINT_DIR && cp -r %s/step-1 tmp && mv tmp step-1", checkpoint: {path: out}}`, dir))
	const askReplica = `import os, urllib.request; print(urllib.request.urlopen("http://" + os.environ["LLMOS_SERVICE_ADDRS_ROLLOUT"], b"").read().decode())`
	s.mustRunCLI("run", "--wait", s.writeFile("second.yaml", `{name: second, resume: first, command: [python3, -c, %q], checkpoint: {path: out}, services: [{%s, inputs: [base]}]}`,
		askReplica, engineFields("rollout", 1, "{initial: base, reload: /reload}")))
	if log := s.mustRunCLI("logs", "second", "--rank", "0"); !strings.Contains(log, `"version": 1,`) {
		t.Errorf("the resumed trainer's first request got the answer %q, want version 1 of the weights", log)
	}
}

func TestInnerJobsInheritCodeAndKeepInputsInRerun(t *testing.T) {
	s := startSmallCluster(t)
	project, data := t.TempDir(), t.TempDir()
	pushJudge := func(text string) {
		s.Must(os.WriteFile(data+"/version", []byte(text), 0o644))
		s.mustRunCLI("data", "push", data, "judge")
	}
	const file = `
name: rl
code: upload
setup: echo built > $LLMOS_ENV/note
env: {PRIVATE: leaked}
command: mkdir -p out/tmp && echo 1 > out/tmp/model && mv out/tmp out/step-1
checkpoint: {path: out, each: {command: [./report], inputs: [judge]}}
services: [{name: reward, command: ./report; exec python3 -m http.server $LLMOS_PORT_HTTP, inputs: [judge], resources: {cpu: 10m}}]
`
	s.Must(os.WriteFile(project+"/rl.yaml", []byte(file), 0o644))
	s.Must(os.WriteFile(project+"/report", []byte("#!/bin/sh\necho $(cat $LLMOS_ENV/note $LLMOS_INPUTS/judge/version) $PRIVATE end\n"), 0o755))
	pushJudge("old")
	s.mustRunCLI("run", "--wait", "--priority", "20", project+"/rl.yaml")
	pushJudge("new")
	s.mustRunCLI("run", "--wait", "--again", "rl-1")
	for _, id := range []string{"rl-reward-1_0", "rl-reward-2_0", "rl-eval-1", "rl-eval-2"} {
		s.WaitForOutput("built old end", "logs", id)
		s.WaitForJob(id, "priority 20", func(v *pb.JobView) bool { return v.Job.Spec.Priority == 20 })
	}
}

func TestEvaluationWithOutputsGetsOwnCopyOfSharedCode(t *testing.T) {
	s := startSmallCluster(t)
	project := t.TempDir()
	const file = `
name: train
workdir: .
command: mkdir -p out/tmp && echo 1 > out/tmp/model && mv out/tmp out/step-1
checkpoint:
  path: out
  each:
    priority: normal
    setup: cp note $LLMOS_ENV/note
    command: mkdir scores && cat note $LLMOS_ENV/note | tee scores/all
    outputs: [{path: scores, artifact: scores}]
`
	s.Must(os.WriteFile(project+"/train.yaml", []byte(file), 0o644))
	s.Must(os.WriteFile(project+"/note", []byte("found\n"), 0o644))
	s.mustRunCLI("run", "--wait", "--priority", "20", project+"/train.yaml")
	s.WaitForOutput("found\nfound", "logs", "train-eval-1")
	v := s.WaitForJob("train-eval-1", "success", inState(pb.JobState_JOB_STATE_SUCCEEDED))
	if v.Job.Spec.Priority != 50 {
		t.Errorf("the evaluation has the priority %d, want its own priority 50", v.Job.Spec.Priority)
	}
	if _, err := os.Stat(project + "/scores"); err == nil {
		t.Error("the evaluation wrote its output to the shared directory")
	}
}

func TestServiceLogsRemainAfterRun(t *testing.T) {
	s := startSmallCluster(t)
	s.mustRunCLI("run", "--wait", s.writeFile("rl.yaml", `{name: rl, command: "true", services: [{name: reward, service: {replicas: 2},
  resources: {cpu: 10m}, command: "echo started $LLMOS_JOB_ID; exec python3 -m http.server $LLMOS_PORT_HTTP"}]}`))
	s.WaitForJob("rl-reward-1", "its end", inState(pb.JobState_JOB_STATE_CANCELLED))
	for _, command := range []string{"logs rl", "logs rl-reward", "logs -f rl", "logs -f rl-reward"} {
		out := s.mustRunCLI(strings.Fields(command)...)
		if strings.Count(out, "started rl-reward-1_0") != 1 || strings.Count(out, "started rl-reward-1_1") != 1 {
			t.Errorf("llmos %s printed %q, want one line from each replica", command, out)
		}
	}
}
