package tenants

import (
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// startNewCluster starts a cluster with the queues red and blue, and changes no setting.
func startNewCluster(t *testing.T, config rig.Config) *tenantCluster {
	config.Dir = traversableTempDir(t)
	config.Servers = 1
	c := &tenantCluster{users: map[string]*loggedInUser{}, Cluster: fixture.Start(t, config)}
	c.admin = pb.NewClusterServiceClient(c.dialServer(c.ClientDir()))
	_, err := c.admin.SetQueues(c.Ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{{Name: "red", Weight: 1}, {Name: "blue", Weight: 1}}})
	c.Must(err)
	return c
}

func agentFlags(flags ...string) rig.Config {
	return rig.Config{Agents: 1, AgentArgs: func(int) []string { return flags }}
}

func (c *tenantCluster) restartAgent(flags ...string) {
	c.Agents[0].Stop(time.Minute)
	c.Must(c.Agents[0].StartWith(flags...))
}

// submitPendingJob submits a job, and waits until its reason contains the given text.
func (c *tenantCluster) submitPendingJob(u *loggedInUser, queue, reason string) (jobID string) {
	jobID = c.submitJob(u, c.shellJobSpec("job", queue, "echo done"))
	c.waitForJobAs(u, jobID, func(v *pb.JobView) bool { return strings.Contains(v.WaitingReason, reason) })
	return jobID
}

func TestSecondTeamIsIsolatedWithoutSetting(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c := startNewCluster(t, agentFlags("--user", "nobody"))
	c.addUser("rita", "member", "red")
	c.addUser("vera", "viewer", "blue")
	c.checkCLIOutput(nil, 0, "auto", "config", "get", "security.multi_team")
	c.checkCLIOutput(nil, 0, "the cluster has a second team", "user", "add", "bea", "--role", "member", "--queue", "blue")
	c.addUser("bea", "member", "blue")
	c.mustRunCLI(nil, "access", "close")
	c.checkCLIOutput(nil, 0, "passed: no gaps", "security", "check")
	c.checkCLIOutput(nil, 0, "stays on, because the cluster has several teams", "config", "set", "security.multi_team=default")

	rita, bea := c.users["rita"], c.users["bea"]
	file := "/tmp/" + filepath.Base(filepath.Dir(c.Dir)) + "-marker"
	write := "echo of-blue >" + file + " && echo of-blue >$LLMOS_JOB_DIR/result && echo written; exec sleep 3600"
	c.waitForLogAs(bea, c.submitJob(bea, c.shellJobSpec("write", "blue", write)), "written")
	read := "cat " + file + " $LLMOS_JOB_DIR/../*/result " + c.SharedDir() + "/*/result " + c.SharedDir() + "/*/*/result; echo done"
	if log := c.waitForLogAs(rita, c.submitJob(rita, c.shellJobSpec("read", "red", read)), "done"); strings.Contains(log, "of-blue") {
		t.Errorf("red's job printed %q, want nothing from blue's /tmp or job directory", log)
	}
}

func TestNodeThatCannotIsolateRunsOnlyTrustedQueues(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c := startNewCluster(t, agentFlags("--user", "nobody", "--no-landlock"))
	c.addUser("rita", "member", "red")
	c.checkCLIOutput(nil, 0, "will start no more jobs (agent1)", "token", "create", "--for", "bea", "--role", "member", "--queue", "blue")
	c.addUser("bea", "member", "blue")
	rita, bea := c.users["rita"], c.users["bea"]
	red := c.submitPendingJob(rita, "red", "can isolate queue red")
	c.checkCLIOutput(rita, 0, "--trust-queue red", "why", red)

	c.restartAgent("--trust-queue", "red")
	c.waitForLogAs(rita, red, "done")
	blue := c.submitPendingJob(bea, "blue", "can isolate queue blue")
	c.mustRunCLI(nil, "config", "set", "security.multi_team=off")
	c.waitForLogAs(bea, blue, "done")
}

func TestAgentWithoutRootRunsOnlyOperatorsAndTrustedQueues(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c := startNewCluster(t, rig.Config{NoSharedDir: true})
	c.Must(os.Chmod(c.Dir, 0o777))
	c.AgentPrefix = []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "env", "HOME=" + c.Dir}
	c.CopyBinaries = true // the agent's user may be unable to reach the original
	_, err := c.AddAgent(c.Ctx, 0)
	c.Must(err)
	c.addUser("rita", "member", "red")
	rita, admin := c.users["rita"], &loggedInUser{api: c.admin}
	c.waitForLogAs(admin, c.submitJob(admin, c.shellJobSpec("own", "red", "echo done")), "done")
	job := c.submitPendingJob(rita, "red", "the agent runs as root")

	c.restartAgent("--trust-queue", "red")
	c.waitForLogAs(rita, job, "done")
}

func TestViewerReadsNoSecretInLogOrCommand(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c := startNewCluster(t, agentFlags("--user", "nobody"))
	c.addUser("rita", "member", "red")
	c.addUser("vera", "viewer", "red")
	rita, vera := c.users["rita"], c.users["vera"]
	for _, name := range []string{"token", "bucket"} {
		set := c.Command(c.Ctx, "secret", "set", "red/"+name)
		set.Stdin = strings.NewReader("value-of-the-" + name)
		c.Must(set.Run())
	}
	job := filepath.Join(t.TempDir(), "job.yaml")
	c.Must(os.WriteFile(job, []byte(`{name: train, queue: red, workdir: /, code: shared,
  command: [sh, -c, "echo $A $B done", --api-key, engine-key],
  secrets: {A: {secret: token, env: true}, B: {secret: bucket, env: true, hide: false}}}`), 0o600))
	c.mustRunCLI(rita, "run", "--wait", job)
	c.waitForLogAs(rita, "train-1", "done")
	c.checkCLIOutput(vera, 0, "[secret A] value-of-the-bucket done", "logs", "train")
	c.checkCLIOutput(rita, 0, "value-of-the-token", "run", "--follow", "--queue", "red", "--code", "shared", "--workdir", "/",
		"--secret", "A=token:env:show", "--", "printenv", "A")
	c.checkCLIOutput(rita, 0, "engine-key", "ps", "train", "-o", "json")
	for _, args := range [][]string{{"ps", "train", "-o", "json"}, {"ps", "-a", "-o", "json"}} {
		if out := c.mustRunCLI(vera, args...); strings.Contains(out, "engine-key") || !strings.Contains(out, "[hidden]") {
			t.Errorf("llmos %v printed for a viewer:\n%s\nwant [hidden] instead of the key", args, out)
		}
	}
}

func TestLogMasksTheServiceKey(t *testing.T) {
	c := startOwnerTestbed(t)
	key := c.startRun()
	c.waitForKeyStatus(key, http.StatusOK)
	c.checkCLIOutput(nil, 0, "key=[secret LLMOS_SERVICE_KEY].", "logs", "rl-1")
}

func TestAdministratorsPushAndKeyBelongToOneQueue(t *testing.T) {
	c := startNewCluster(t, agentFlags())
	c.addUser("rita", "member", "red")
	rita := c.users["rita"]
	dir := filepath.Join(t.TempDir(), "data")
	c.Must(os.MkdirAll(filepath.Join(dir, ".ssh"), 0o700))
	for _, name := range []string{"train.csv", ".env", ".env.example", "cartpole.env", ".ssh/config"} {
		c.Must(os.WriteFile(filepath.Join(dir, name), []byte(name), 0o600))
	}
	c.checkCLIOutput(nil, 0, "credentials: .env, .ssh, cartpole.env;", "data", "push", dir, "private")
	c.checkCLIOutput(rita, 3, "there is no artifact", "data", "pull", "private", t.TempDir())
	for range 2 { // the second push finds the artifact with the same sharing setting
		c.mustRunCLI(nil, "data", "push", dir, "public", "--queue", "/", "--exclude", "!cartpole.env")
	}
	pulled := t.TempDir()
	c.mustRunCLI(rita, "data", "pull", "public", pulled)
	names, err := fs.Glob(os.DirFS(filepath.Join(pulled, "data")), "*")
	if want := []string{".env.example", "cartpole.env", "train.csv"}; err != nil || !slices.Equal(names, want) {
		t.Errorf("the artifact has the files %q (error: %v), want %q", names, err, want)
	}
	c.checkCLIOutput(nil, 0, "services in queue default", "key", "create", "--name", "first")
	c.checkCLIOutput(nil, 0, "all services", "key", "create", "--name", "second", "--queue", "/")

	c.mustRunCLI(nil, "context", "queue", "red")
	c.mustRunCLI(nil, "data", "push", dir, "for-red")
	c.mustRunCLI(rita, "data", "pull", "for-red", t.TempDir())
	c.checkCLIOutput(nil, 0, "services in queue red", "key", "create", "--name", "third")
}

func TestSnapshotOfShellHasTheReadersOfItsFiles(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c := startNewCluster(t, agentFlags("--user", "nobody", "--cpu", "8"))
	for name, role := range map[string]string{"rita": "member", "ralf": "member", "olga": "operator"} {
		c.addUser(name, role, "red")
	}
	rita, ralf, olga := c.users["rita"], c.users["ralf"], c.users["olga"]
	project := t.TempDir()
	c.Must(os.WriteFile(filepath.Join(project, "train.sh"), []byte("cat notes"), 0o644))
	shell := c.Command(c.Ctx, "shell", "--client-dir", rita.dir, "--queue", "red", "--code", "upload", "--",
		"sh", "-c", `echo private-text >notes; "$LLMOS_PROGRAM" run --follow --name train -- sh train.sh`)
	shell.Dir = project
	if out, err := shell.CombinedOutput(); err != nil || !strings.Contains(string(out), "private-text") {
		t.Fatalf("llmos shell printed %q (error: %v), want the output of a job with the shell's file", out, err)
	}
	job, err := ralf.api.GetJob(c.Ctx, &pb.GetJobRequest{JobId: "train-1"})
	c.Must(err)
	snapshot := job.Job.Spec.Roles[0].Inputs[0].Artifact.Name
	c.checkCLIOutput(ralf, 3, "there is no artifact", "data", "pull", snapshot, t.TempDir())
	c.checkCLIOutput(ralf, 3, "there is no artifact", "run", "--queue", "red", "--code", "shared", "--workdir", "/",
		"--input", snapshot, "--", "true")
	c.mustRunCLI(olga, "data", "pull", snapshot, t.TempDir())
	c.checkCLIOutput(rita, 0, "private-text", "run", "--again", "train", "--follow")
}
