package tenants

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// startInsecureCluster starts two servers and one agent with settings that leave gaps.
func startInsecureCluster(t *testing.T) *tenantCluster {
	c := &tenantCluster{users: map[string]*loggedInUser{}}
	dir := traversableTempDir(t)
	metrics := fixture.FreeAddr(t)
	c.Cluster = fixture.Start(t, rig.Config{Dir: dir, Servers: 2, Agents: 1,
		ServerArgs: func(i int) []string {
			if i == 0 {
				return []string{"--gateway", "none"}
			}
			return []string{"--gateway", "none", "--metrics", metrics, "--bulk-seal", "none"}
		},
		AgentArgs: func(int) []string { return []string{"--no-landlock"} }})
	c.admin = pb.NewClusterServiceClient(c.dialServer(c.ClientDir()))
	_, err := c.admin.SetQueues(c.Ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{{Name: "red", Weight: 3}, {Name: "blue", Weight: 1}}})
	c.Must(err)
	c.mustRunCLI(nil, "config", "set", "security.multi_team=off")
	c.addUser("rita", "member", "red")
	c.addUser("bea", "member", "blue")
	c.mustRunCLI(nil, "key", "create", "--name", "everything", "--queue", "/")
	c.mustRunCLI(nil, "token", "create", "--role", "agent", "--reusable")
	return c
}

// securityGaps runs llmos security check, and returns the gaps. ok is false if the cluster has no
// leader.
func (c *tenantCluster) securityGaps() (gaps []*pb.SecurityFinding, ok bool) {
	out, err := c.Command(c.Ctx, "security", "check", "-o", "json").Output()
	report := &pb.SecurityReport{}
	if protojson.Unmarshal(out, report) != nil {
		return nil, false
	}
	if got, want := exitCode(err), int(min(report.Gaps, 1)); got != want {
		c.T.Fatalf("llmos security check exited with code %d for %d gaps, want %d", got, report.Gaps, want)
	}
	return report.Findings[:report.Gaps], true
}

func exitCode(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	return 0
}

// waitForSecurityGaps waits until the check reports exactly the given gaps.
func (c *tenantCluster) waitForSecurityGaps(want ...string) (gaps []*pb.SecurityFinding) {
	c.T.Helper()
	var last []string
	wait.For(c.T, fmt.Sprint("the gaps ", want), func() bool {
		var ok bool
		var ids []string
		gaps, ok = c.securityGaps()
		for _, f := range gaps {
			ids = append(ids, f.Id)
		}
		if !slices.Equal(ids, last) {
			c.T.Logf("llmos security check reports the gaps %v", ids)
			last = ids
		}
		return ok && slices.Equal(ids, want)
	})
	return gaps
}

// applySecurityFixes runs the printed commands with their placeholders filled in. It restarts each daemon
// once, with the flags of all its fixes.
func (c *tenantCluster) applySecurityFixes(gaps []*pb.SecurityFinding) {
	tokenFile := filepath.Join(c.T.TempDir(), "metrics-token")
	c.Must(os.WriteFile(tokenFile, []byte(metricsToken), 0o600))
	placeholders := strings.NewReplacer("red --account ACCOUNT", "red --account daemon", "blue --account ACCOUNT", "blue --account bin",
		"USER", "nobody", "FILE", tokenFile, "NAME", "app", "QUEUE", "red")
	flags := map[string][]string{}
	for _, f := range gaps {
		for _, command := range f.Commands {
			args := strings.Fields(placeholders.Replace(command))[1:]
			if args[0] == "agent" || args[0] == "server" {
				flags[args[0]] = append(flags[args[0]], args[1:]...)
			} else {
				c.T.Logf("%s\n%s", command, c.mustRunCLI(nil, args...))
			}
		}
	}
	for _, p := range []*rig.Process{c.Agents[0], c.Servers[1]} {
		p.Stop(time.Minute)
		c.Must(p.StartWith(flags[p.Kind]...))
	}
}

func (c *tenantCluster) checkCLIOutput(u *loggedInUser, code int, text string, args ...string) {
	c.T.Helper()
	out, err := c.runCLI(u, args...)
	c.T.Logf("llmos %s\n%s", strings.Join(args, " "), out)
	if exitCode(err) != code || !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
		c.T.Errorf("llmos %s: %v, want exit code %d and the text %q", strings.Join(args, " "), err, code, text)
	}
}

func TestFollowingPrintedFixesPassesSecurityCheck(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c := startInsecureCluster(t)
	rita, bea := c.users["rita"], c.users["bea"]
	gaps := c.waitForSecurityGaps("access-open", "queue-not-isolated", "queue-no-priority-limit", "teams-share-unix-user",
		"sandbox-disabled", "tasks-run-as-root", "tasks-run-as-server-user", "metrics-without-token", "transfers-unencrypted",
		"api-key-all-queues", "join-token-all-queues")
	c.checkCLIOutput(nil, 1, "failed: 11 gaps", "security", "check")
	c.checkCLIOutput(rita, 4, "requires the role admin", "security", "check")
	c.checkCLIOutput(rita, 0, "no: the agent runs with --no-landlock", "nodes")
	c.checkCLIOutput(rita, 0, "sandbox 1 node without a full sandbox (the agent runs with --no-landlock)", "status")

	earlier := c.shellJobSpec("earlier", "default", "echo started; exec sleep 3600")
	earlier.Priority = 90
	resp, err := c.admin.SubmitJob(c.Ctx, &pb.SubmitJobRequest{Spec: earlier})
	c.Must(err)
	admin := &loggedInUser{api: c.admin}
	c.waitForLogAs(admin, resp.JobId, "started")
	c.checkCLIOutput(nil, 0, "1 node cannot isolate queues", "config", "set", "security.multi_team=on")
	blocked, err := c.admin.SubmitJob(c.Ctx, &pb.SubmitJobRequest{Spec: c.shellJobSpec("blocked", "default", "true")})
	c.Must(err)
	c.waitForJobAs(admin, blocked.JobId, func(v *pb.JobView) bool { return v.WaitingReason != "" })
	c.checkCLIOutput(nil, 0, "security.multi_team", "why", "blocked")

	c.applySecurityFixes(gaps)
	c.waitForSecurityGaps()
	c.checkCLIOutput(nil, 0, "passed: no gaps", "security", "check")
	c.checkCLIOutput(nil, 0, "no-landlock false", "agent", "config", "--data-dir", c.Agents[0].DataDir) // --save kept the fix
	c.checkCLIOutput(rita, 0, "red 3 ", "queue", "ls")                                                  // llmos queue set kept the weight
	c.checkCLIOutput(rita, 0, "50* yes*", "queue", "ls")
	if v, err := c.admin.GetJob(c.Ctx, &pb.GetJobRequest{JobId: resp.JobId}); err != nil || v.Job.State != pb.JobState_JOB_STATE_RUNNING || v.Job.Epoch != 1 {
		t.Errorf("GetJob(earlier) = %v, %v; want the first attempt to keep running", v.GetJob(), err)
	}

	// The setting limits the priority, and gives each job its own /tmp.
	c.checkCLIOutput(rita, 2, "because the setting security.multi_team is on", "run", "--queue", "red", "--code", "shared", "--priority", "high", "--", "true")
	file := "/tmp/" + filepath.Base(filepath.Dir(c.Dir)) + "-marker"
	c.waitForLogAs(bea, c.submitJob(bea, c.shellJobSpec("write", "blue", "touch "+file+" && echo written; exec sleep 3600")), "written")
	if log := c.waitForLogAs(rita, c.submitJob(rita, c.shellJobSpec("read", "red", "test -e "+file+"; echo exists=$? done")), "done"); !strings.Contains(log, "exists=1") {
		t.Errorf("red's job printed %q, want exists=1 for a file in blue's /tmp", log)
	}
}
