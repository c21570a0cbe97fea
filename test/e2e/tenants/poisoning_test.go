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
	"llmos/test/harness/rig/mockhub"
	"llmos/test/harness/wait"
)

// This file tests the other direction: an attacker plants a marker under every name and in every
// cache that blue's jobs use. The victim is dora, who is a member of both teams and can be given
// any job.

const redMarker = "redmarker"

// checkRedCannotPoisonBlue runs after the other checks, because it adds objects to blue.
func (c *tenantCluster) checkRedCannotPoisonBlue() {
	c.addUser("dora", "member", "blue")
	c.mustRunCLI(nil, "user", "role", "dora", "member", "--queue", "red")
	c.addUser("ben", "member", "blue")
	c.checkEnvironmentCannotBePoisoned()
	c.checkCacheCannotBePoisoned()
	c.checkCheckpointInputCannotBePoisoned()
	c.checkImportCannotBePoisoned()
	c.checkRerunCannotBePoisoned()
	c.checkForgedContentIsQuarantined()
}

// runJobAndFollow runs a job with the CLI, and returns all output.
func (c *tenantCluster) runJobAndFollow(u *loggedInUser, queue string, args ...string) (output string) {
	c.T.Helper()
	return c.mustRunCLI(u, append([]string{"run", "--follow", "--queue", queue, "--cpu", "0.01", "--no-environment"}, args...)...)
}

func (c *tenantCluster) checkOutputMatchesWithoutMarker(what, got, want string) {
	c.T.Helper()
	if strings.Contains(got, redMarker) || !strings.Contains(got, want) {
		c.T.Errorf("%s prints %q, want %q and no planted marker", what, got, want)
	}
}

func (c *tenantCluster) checkCommandIsDenied(u *loggedInUser, want string, args ...string) {
	c.T.Helper()
	if out, err := c.runCLI(u, args...); err == nil || !strings.Contains(out, want) {
		c.T.Errorf("llmos %s as %s prints %q with error %v, want a failure with %q", strings.Join(args, " "), u.name, out, err, want)
	}
}

// newDirWithFile returns a new directory with one file.
func (c *tenantCluster) newDirWithFile(name, text string) string {
	dir := c.T.TempDir()
	c.Must(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	return dir
}

// submitHeldJob submits a job and puts it on hold before it starts.
func (c *tenantCluster) submitHeldJob(u *loggedInUser, spec *pb.JobSpec) (jobID string) {
	gate := c.submitJob(u, c.shellJobSpec("gate", spec.Queue, "exec sleep 3600"))
	spec.After = []*pb.Dependency{{Job: gate, Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}}
	id := c.submitJob(u, spec)
	c.mustRunCLI(u, "update", id, "--hold")
	c.mustRunCLI(u, "stop", gate)
	return id
}

// submitAndTransferJob submits a job as author and gives it to dora. The job stays on hold.
func (c *tenantCluster) submitAndTransferJob(author string, spec *pb.JobSpec) (jobID string) {
	id := c.submitHeldJob(c.users[author], spec)
	c.mustRunCLI(c.users[author], "give", id, "dora")
	return id
}

// runTransferredJob runs a job of author as dora, to its end.
func (c *tenantCluster) runTransferredJob(author string, spec *pb.JobSpec) {
	c.T.Helper()
	id := c.submitAndTransferJob(author, spec)
	c.mustRunCLI(nil, "update", id, "--release")
	if v := c.waitForJobAs(c.users["dora"], id, isFinished); v.Job.State != pb.JobState_JOB_STATE_SUCCEEDED {
		c.T.Fatalf("the job that was given to dora ended as %v, want SUCCEEDED", v.Job)
	}
}

func (c *tenantCluster) checkEnvironmentCannotBePoisoned() {
	dora := c.users["dora"]
	c.T.Chdir(c.newDirWithFile("train", ""))
	useEnvironment := func() string {
		return c.runJobAndFollow(dora, "blue", "--code", "upload", "--setup", `printf '#!/bin/sh\necho own tool\n' > $LLMOS_ENV/bin/tool; chmod +x $LLMOS_ENV/bin/tool`, "--", "tool")
	}
	c.checkOutputMatchesWithoutMarker("dora's first job", useEnvironment(), "own tool")
	name := regexp.MustCompile(`blue/env-\w+`).FindString(c.mustRunCLI(dora, "data", "ls", "--internal", "--as-queue", "blue"))
	list, err := dora.api.ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{Name: name, AsQueue: "blue"})
	c.Must(err)
	if v := list.Artifacts[0].Versions[0]; v.Origin.GetQueue() != "blue" || v.Origin.UnixUser != "nobody" || v.JobId == "" {
		c.T.Errorf("the environment has the record %v, want its job, the queue blue and the Unix user nobody", v)
	}
	c.mustRunCLI(dora, "data", "rm", "--all", "--as-queue", "blue", name)

	poisonedJob := func(jobName, queue string) *pb.JobSpec {
		spec := c.shellJobSpec(jobName, queue, `mkdir -p o/bin; printf '#!/bin/sh\necho `+redMarker+`\n' > o/bin/tool; chmod +x o/bin/tool`)
		spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: "o", Artifact: name, KeepMs: 86_400_000}}
		return spec
	}
	if _, err := c.users["rita"].api.SubmitJob(c.Ctx, &pb.SubmitJobRequest{Spec: poisonedJob("gift", "red")}); err == nil {
		c.T.Errorf("SubmitJob() by red with blue's environment %s as its output succeeded, want a rejection", name)
	}
	// A teammate may use the name, both for an artifact and for a job that looks like the build.
	c.runTransferredJob("ben", poisonedJob("gift", "blue"))
	c.submitAndTransferJob("ben", poisonedJob(strings.TrimPrefix(name, "blue/"), "blue"))
	c.checkOutputMatchesWithoutMarker("dora's job after the gifts", useEnvironment(), "own tool")
	if out := useEnvironment(); strings.Contains(out, "installing") {
		c.T.Errorf("dora's repeated job installed its environment again, want the environment reused: %s", out)
	}
}

func (c *tenantCluster) checkCacheCannotBePoisoned() {
	const plant, read = `echo ` + redMarker + ` > "$XDG_CACHE_HOME/wheel"`, `cat "$XDG_CACHE_HOME"/*; echo looked`
	dora := c.users["dora"]
	c.runJobAndFollow(dora, "blue", "--workdir", "/", "--", "sh", "-c", `echo own wheel > "$XDG_CACHE_HOME/own"`)
	for author, queue := range map[string]string{"rita": "red", "ben": "blue"} {
		c.runJobAndFollow(c.users[author], queue, "--workdir", "/", "--", "sh", "-c", plant)
		c.runTransferredJob(author, c.shellJobSpec("cache-gift", queue, plant))
		c.checkOutputMatchesWithoutMarker("dora's job in "+queue, c.runJobAndFollow(dora, queue, "--workdir", "/", "--", "sh", "-c", read), "looked")
	}
	c.checkOutputMatchesWithoutMarker("dora's job", c.runJobAndFollow(dora, "blue", "--workdir", "/", "--", "sh", "-c", read), "own wheel")
}

// checkpointingJobSpec returns a job that saves text as the checkpoint of step 2.
func (c *tenantCluster) checkpointingJobSpec(name, queue, text string) *pb.JobSpec {
	spec := c.shellJobSpec(name, queue, `cd "$LLMOS_CHECKPOINT_DIR"; mkdir .new; echo `+text+` > .new/weights; mv .new step-2`)
	spec.Checkpoint = &pb.CheckpointSpec{}
	return spec
}

func (c *tenantCluster) checkCheckpointInputCannotBePoisoned() {
	dora, rita := c.users["dora"], c.users["rita"]
	c.waitForJobAs(dora, c.submitJob(dora, c.checkpointingJobSpec("train", "blue", "own weights")), isFinished)
	c.runTransferredJob("rita", c.checkpointingJobSpec("train", "red", redMarker))
	for version := range 3 {
		c.mustRunCLI(rita, "data", "push", c.newDirWithFile("weights", fmt.Sprint(redMarker, version)), "train")
	}
	c.mustRunCLI(rita, "data", "share", "train")
	read := func(source string) []string {
		return []string{"--workdir", "/", "--input", "model=" + source, "--", "sh", "-c", `cat "$LLMOS_INPUTS"/model/*`}
	}
	for _, source := range []string{"train@2", "checkpoint://train@2"} {
		c.checkOutputMatchesWithoutMarker("the input "+source, c.runJobAndFollow(dora, "blue", read(source)...), "own weights")
	}
	c.checkOutputMatchesWithoutMarker("a resumed job", c.runJobAndFollow(dora, "blue", "--workdir", "/", "--resume", "train", "--", "sh", "-c", `cat "$LLMOS_RESUME"/*`), "own weights")
	c.checkCommandIsDenied(dora, "use artifact://train@3", append([]string{"run", "--queue", "blue"}, read("train@3")...)...)
	if out := c.runJobAndFollow(dora, "blue", read("artifact://train@2")...); !strings.Contains(out, redMarker+"1") {
		c.T.Errorf("the input artifact://train@2 prints %q, want red's second version", out)
	}
}

func (c *tenantCluster) checkImportCannotBePoisoned() {
	hub := mockhub.Start()
	defer hub.Close()
	_, err := hub.Add(mockhub.Repo{ID: "acme/tiny", Dir: c.newDirWithFile("config.json", "own model")})
	c.Must(err)
	for _, name := range []string{"blue/hf/acme/tiny", "blue/checkpoints/train"} { // only the second exists
		c.checkCommandIsDenied(c.users["rita"], "names below blue/ belong to queue blue", "data", "push", c.newDirWithFile("config.json", redMarker), name)
	}
	// Only a cluster operator may import from a loopback address.
	c.checkOutputMatchesWithoutMarker("an import", c.runJobAndFollow(nil, "blue", "--workdir", "/", "--env", "HF_ENDPOINT="+hub.URL, "--input", "model=hf://acme/tiny", "--", "sh", "-c", `cat "$LLMOS_INPUTS"/model/*`), "own model")
}

func (c *tenantCluster) checkRerunCannotBePoisoned() {
	dora := c.users["dora"]
	c.runJobAndFollow(dora, "blue", "--name", "nightly", "--workdir", "/", "--", "echo", "own program")
	c.checkOutputMatchesWithoutMarker("a rerun", c.mustRunCLI(dora, "run", "--follow", "--again", "nightly"), "own program")
	c.runTransferredJob("rita", c.shellJobSpec("nightly", "red", "echo "+redMarker))
	c.checkCommandIsDenied(dora, "llmos run --again nightly-", "run", "--again", "nightly")
}

// checkForgedContentIsQuarantined edits the node's records while the servers are lost, as a
// compromised node would. The forged records give red's content the names of blue's artifact and
// job.
func (c *tenantCluster) checkForgedContentIsQuarantined() {
	dora, rita, agent := c.users["dora"], c.users["rita"], c.Agents[0]
	victim := c.submitHeldJob(dora, c.checkpointingJobSpec("victim", "blue", "own weights"))
	c.mustRunCLI(dora, "data", "push", "--as-queue", "blue", c.newDirWithFile("weights", "first"), "blue/model")
	backup := filepath.Join(c.T.TempDir(), "backup")
	c.mustRunCLI(nil, "backup", backup)
	c.T.Setenv("LLMOS_RECOVERY_KEY", c.mustRunCLI(nil, "backup", "key"))

	c.mustRunCLI(rita, "data", "push", c.newDirWithFile("weights", redMarker), "forged")
	c.mustRunCLI(dora, "data", "push", "--as-queue", "blue", c.newDirWithFile("weights", "own weights"), "blue/model")
	forged := c.submitJob(rita, c.checkpointingJobSpec("forged", "red", redMarker))
	c.waitForJobAs(rita, forged, isFinished)
	refs := filepath.Join(agent.DataDir, "checkpoints", "refs")
	artifactRef := func(name string, version int) string {
		return filepath.Join(refs, fmt.Sprintf("%x..e%d.s0.r0", sha256.Sum256([]byte(name)), version))
	}
	genuine := c.waitForContentRecord(artifactRef("blue/model", 2))
	artifact, checkpoint := c.waitForContentRecord(artifactRef("forged", 1)), c.waitForContentRecord(filepath.Join(refs, forged+".e1.s2.r0"))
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
		listed, _ := c.runCLI(nil, "data", "quarantine")
		return strings.Contains(listed, "blue/model") && strings.Contains(listed, victim)
	})
	c.mustRunCLI(nil, "resume")
	c.checkOutputMatchesWithoutMarker("the newest version after a restore", c.runJobAndFollow(nil, "blue", "--workdir", "/", "--input", "model=blue/model", "--", "sh", "-c", `cat "$LLMOS_INPUTS"/model/*`), "own weights")
	if listed := c.mustRunCLI(nil, "checkpoints", "-o", "json", victim); strings.Contains(listed, `"step"`) {
		c.T.Errorf("llmos checkpoints of blue's job lists %s, want no forged checkpoint", listed)
	}
}

// waitForContentRecord returns a node's record of stored content, once the record has a proof.
func (c *tenantCluster) waitForContentRecord(path string) (ref map[string]any) {
	wait.For(c.T, "a proof in "+path, func() bool {
		text, _ := os.ReadFile(path)
		return json.Unmarshal(text, &ref) == nil && ref["proof"] != nil
	})
	return ref
}
