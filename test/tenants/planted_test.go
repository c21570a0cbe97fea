package tenants

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/test/rig/mockhub"
	"llmos/test/wait"
)

// This file tests the other direction: an attacker plants a marker under every name and in every
// cache that blue's jobs use. The victim is dora, who is a member of both teams and can be given
// any job.

const planted = "redmarker"

// testPlanting runs after the other checks, because it adds objects to blue.
func (c *cluster) testPlanting() {
	c.addUser("dora", "member", "blue")
	c.run(nil, "user", "role", "dora", "member", "--queue", "red")
	c.addUser("ben", "member", "blue")
	c.plantEnvironments()
	c.plantCaches()
	c.plantCheckpointInputs()
	c.plantImport()
	c.plantRerun()
	c.plantAdoptedContent()
}

// runToEnd runs a job with the CLI, and returns all output.
func (c *cluster) runToEnd(u *user, queue string, args ...string) string {
	c.T.Helper()
	return c.run(u, append([]string{"run", "--follow", "--queue", queue, "--cpu", "0.01", "--no-environment"}, args...)...)
}

func (c *cluster) checkOutput(what, got, want string) {
	c.T.Helper()
	if strings.Contains(got, planted) || !strings.Contains(got, want) {
		c.T.Errorf("%s prints %q, want %q and no planted marker", what, got, want)
	}
}

func (c *cluster) checkDenied(u *user, want string, args ...string) {
	c.T.Helper()
	if out, err := c.try(u, args...); err == nil || !strings.Contains(out, want) {
		c.T.Errorf("llmos %s as %s prints %q with error %v, want a failure with %q", strings.Join(args, " "), u.name, out, err, want)
	}
}

// dirWith returns a new directory with one file.
func (c *cluster) dirWith(name, text string) string {
	dir := c.T.TempDir()
	c.Must(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	return dir
}

// submitHeld submits a job and puts it on hold before it starts.
func (c *cluster) submitHeld(u *user, spec *pb.JobSpec) string {
	gate := c.submit(u, c.job("gate", spec.Queue, "exec sleep 3600"))
	spec.After = []*pb.Dependency{{Job: gate, Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}}
	id := c.submit(u, spec)
	c.run(u, "update", id, "--hold")
	c.run(u, "stop", gate)
	return id
}

// submitAndGive submits a job as author and gives it to dora. The job stays on hold.
func (c *cluster) submitAndGive(author string, spec *pb.JobSpec) string {
	id := c.submitHeld(c.users[author], spec)
	c.run(c.users[author], "give", id, "dora")
	return id
}

// runAsGift runs a job of author as dora, to its end.
func (c *cluster) runAsGift(author string, spec *pb.JobSpec) {
	c.T.Helper()
	id := c.submitAndGive(author, spec)
	c.run(nil, "update", id, "--release")
	if v := c.await(c.users["dora"], id, isFinished); v.Job.State != pb.JobState_JOB_STATE_SUCCEEDED {
		c.T.Fatalf("the given job did not succeed: %v", v.Job)
	}
}

func (c *cluster) plantEnvironments() {
	dora := c.users["dora"]
	c.T.Chdir(c.dirWith("train", ""))
	useEnvironment := func() string {
		return c.runToEnd(dora, "blue", "--code", "upload", "--setup", `printf '#!/bin/sh\necho own tool\n' > $LLMOS_ENV/bin/tool; chmod +x $LLMOS_ENV/bin/tool`, "--", "tool")
	}
	c.checkOutput("dora's first job", useEnvironment(), "own tool")
	name := regexp.MustCompile(`blue/env-\w+`).FindString(c.run(dora, "data", "ls", "--as-queue", "blue"))
	list, err := dora.api.ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{Name: name, AsQueue: "blue"})
	c.Must(err)
	if v := list.Artifacts[0].Versions[0]; v.Origin.GetQueue() != "blue" || v.Origin.UnixUser != "nobody" || v.JobId == "" {
		c.T.Errorf("the environment has the record %v, want its job, the queue blue and the Unix user nobody", v)
	}
	c.run(dora, "data", "rm", "--all", "--as-queue", "blue", name)

	gift := func(jobName, queue string) *pb.JobSpec {
		spec := c.job(jobName, queue, `mkdir -p o/bin; printf '#!/bin/sh\necho `+planted+`\n' > o/bin/tool; chmod +x o/bin/tool`)
		spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: "o", Artifact: name, KeepMs: 86_400_000}}
		return spec
	}
	if _, err := c.users["rita"].api.SubmitJob(c.Ctx, &pb.SubmitJobRequest{Spec: gift("gift", "red")}); err == nil {
		c.T.Errorf("red can submit a job with the output %s", name)
	}
	// A teammate may use the name, both for an artifact and for a job that looks like the build.
	c.runAsGift("ben", gift("gift", "blue"))
	c.submitAndGive("ben", gift(strings.TrimPrefix(name, "blue/"), "blue"))
	c.checkOutput("dora's job after the gifts", useEnvironment(), "own tool")
	if out := useEnvironment(); strings.Contains(out, "installing") {
		c.T.Errorf("dora's own environment is not reused: %s", out)
	}
}

func (c *cluster) plantCaches() {
	const plant, look = `echo ` + planted + ` > "$XDG_CACHE_HOME/wheel"`, `cat "$XDG_CACHE_HOME"/*; echo looked`
	dora := c.users["dora"]
	c.runToEnd(dora, "blue", "--workdir", "/", "--", "sh", "-c", `echo own wheel > "$XDG_CACHE_HOME/own"`)
	for author, queue := range map[string]string{"rita": "red", "ben": "blue"} {
		c.runToEnd(c.users[author], queue, "--workdir", "/", "--", "sh", "-c", plant)
		c.runAsGift(author, c.job("cache-gift", queue, plant))
		c.checkOutput("dora's job in "+queue, c.runToEnd(dora, queue, "--workdir", "/", "--", "sh", "-c", look), "looked")
	}
	c.checkOutput("dora's job", c.runToEnd(dora, "blue", "--workdir", "/", "--", "sh", "-c", look), "own wheel")
}

// training returns a job that saves text as the checkpoint of step 2.
func (c *cluster) training(name, queue, text string) *pb.JobSpec {
	spec := c.job(name, queue, `cd "$LLMOS_CHECKPOINT_DIR"; mkdir .new; echo `+text+` > .new/weights; mv .new step-2`)
	spec.Checkpoint = &pb.CheckpointSpec{}
	return spec
}

func (c *cluster) plantCheckpointInputs() {
	dora, rita := c.users["dora"], c.users["rita"]
	c.await(dora, c.submit(dora, c.training("train", "blue", "own weights")), isFinished)
	c.runAsGift("rita", c.training("train", "red", planted))
	for version := range 3 {
		c.run(rita, "data", "push", c.dirWith("weights", fmt.Sprint(planted, version)), "train")
	}
	c.run(rita, "data", "share", "train")
	read := func(source string) []string {
		return []string{"--workdir", "/", "--input", "model=" + source, "--", "sh", "-c", `cat "$LLMOS_INPUTS"/model/*`}
	}
	for _, source := range []string{"train@2", "checkpoint://train@2"} {
		c.checkOutput("the input "+source, c.runToEnd(dora, "blue", read(source)...), "own weights")
	}
	c.checkOutput("a resumed job", c.runToEnd(dora, "blue", "--workdir", "/", "--resume", "train", "--", "sh", "-c", `cat "$LLMOS_RESUME"/*`), "own weights")
	c.checkDenied(dora, "use artifact://train@3", append([]string{"run", "--queue", "blue"}, read("train@3")...)...)
	if out := c.runToEnd(dora, "blue", read("artifact://train@2")...); !strings.Contains(out, planted+"1") {
		c.T.Errorf("the input artifact://train@2 prints %q, want red's second version", out)
	}
}

func (c *cluster) plantImport() {
	hub := mockhub.Start()
	defer hub.Close()
	_, err := hub.Add(mockhub.Repo{ID: "acme/tiny", Dir: c.dirWith("config.json", "own model")})
	c.Must(err)
	for _, name := range []string{"blue/hf/acme/tiny", "blue/checkpoints/train"} { // only the second exists
		c.checkDenied(c.users["rita"], "names below blue/ belong to queue blue", "data", "push", c.dirWith("config.json", planted), name)
	}
	// Only a cluster operator may import from a loopback address.
	c.checkOutput("an import", c.runToEnd(nil, "blue", "--workdir", "/", "--env", "HF_ENDPOINT="+hub.URL, "--input", "model=hf://acme/tiny", "--", "sh", "-c", `cat "$LLMOS_INPUTS"/model/*`), "own model")
}

func (c *cluster) plantRerun() {
	dora := c.users["dora"]
	c.runToEnd(dora, "blue", "--name", "nightly", "--workdir", "/", "--", "echo", "own program")
	c.checkOutput("a rerun", c.run(dora, "run", "--follow", "--again", "nightly"), "own program")
	c.runAsGift("rita", c.job("nightly", "red", "echo "+planted))
	c.checkDenied(dora, "llmos run --again nightly-", "run", "--again", "nightly")
}

// plantAdoptedContent edits the node's records while the servers are lost, as a compromised node
// would. The forged records give red's content the names of blue's artifact and job.
func (c *cluster) plantAdoptedContent() {
	dora, rita, agent := c.users["dora"], c.users["rita"], c.Agents[0]
	victim := c.submitHeld(dora, c.training("victim", "blue", "own weights"))
	c.run(dora, "data", "push", "--as-queue", "blue", c.dirWith("weights", "first"), "blue/model")
	backup := filepath.Join(c.T.TempDir(), "backup")
	c.run(nil, "backup", backup)
	c.T.Setenv("LLMOS_RECOVERY_KEY", c.run(nil, "backup", "key"))

	c.run(rita, "data", "push", c.dirWith("weights", planted), "forged")
	c.run(dora, "data", "push", "--as-queue", "blue", c.dirWith("weights", "own weights"), "blue/model")
	forged := c.submit(rita, c.training("forged", "red", planted))
	c.await(rita, forged, isFinished)
	refs := filepath.Join(agent.DataDir, "checkpoints", "refs")
	artifactRef := func(name string, version int) string {
		return filepath.Join(refs, fmt.Sprintf("%x..e%d.s0.r0", sha256.Sum256([]byte(name)), version))
	}
	genuine := c.awaitRef(artifactRef("blue/model", 2))
	artifact, checkpoint := c.awaitRef(artifactRef("forged", 1)), c.awaitRef(filepath.Join(refs, forged+".e1.s2.r0"))
	c.Servers[0].Kill()
	agent.Kill()
	artifact["artifact"], artifact["epoch"], artifact["provenance"], artifact["proof"] = "blue/model", 3, genuine["provenance"], genuine["proof"]
	checkpoint["job"] = victim
	for path, ref := range map[string]map[string]any{artifactRef("blue/model", 3): artifact, filepath.Join(refs, victim+".e1.s2.r0"): checkpoint} {
		text, err := json.Marshal(ref)
		c.Must(err)
		c.Must(os.WriteFile(path, text, 0o600))
	}
	c.Must(agent.Start())

	_, _, err := c.Restore(c.Ctx, backup)
	c.Must(err)
	c.Must(c.WaitReady(c.Ctx))
	wait.For(c.T, "the forged content to be quarantined", func() bool {
		listed, _ := c.try(nil, "data", "quarantine")
		return strings.Contains(listed, "blue/model") && strings.Contains(listed, victim)
	})
	c.run(nil, "resume")
	c.checkOutput("the newest version after a restore", c.runToEnd(nil, "blue", "--workdir", "/", "--input", "model=blue/model", "--", "sh", "-c", `cat "$LLMOS_INPUTS"/model/*`), "own weights")
	if listed := c.run(nil, "checkpoints", "-o", "json", victim); strings.Contains(listed, `"step"`) {
		c.T.Errorf("blue's job has adopted a forged checkpoint: %s", listed)
	}
}

// awaitRef returns a node's record of stored content, once the record has a proof.
func (c *cluster) awaitRef(path string) (ref map[string]any) {
	wait.For(c.T, "a proof in "+path, func() bool {
		text, _ := os.ReadFile(path)
		return json.Unmarshal(text, &ref) == nil && ref["proof"] != nil
	})
	return ref
}
