package tenants

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func TestPersonalSecretsReachOnlyOwnJobs(t *testing.T) {
	c := startSlurmCluster(t)
	rita, olga := c.users["rita"], c.users["olga"]
	set := func(u *loggedInUser, value string, args ...string) string {
		cmd := c.Command(c.Ctx, append([]string{"secret", "set"}, args...)...)
		cmd.Env = append(cmd.Env, "LLMOS_CLIENT_DIR="+u.dir)
		cmd.Stdin = strings.NewReader(value)
		out, _ := cmd.CombinedOutput()
		return string(out)
	}
	check := func(output, want string) {
		t.Helper()
		if !strings.Contains(output, want) {
			t.Fatalf("the output is %q, want %q", output, want)
		}
	}
	checkRejected := func(u *loggedInUser, want string, args ...string) {
		t.Helper()
		out, err := c.runCLI(u, args...)
		if err == nil {
			t.Fatalf("llmos %v succeeded, want an error", args)
		}
		check(out, want)
	}
	check(set(rita, "value-of-rita", "--personal", "tracker"), "stored")
	check(set(olga, "value-of-olga", "--personal", "tracker"), "stored")
	check(set(c.users["vera"], "value", "--personal", "tracker"), "member")
	check(c.mustRunCLI(rita, "secret", "ls"), "tracker (personal)")
	check(c.mustRunCLI(nil, "secret", "ls"), "no secrets found")
	checkRejected(nil, "there is no queue", "secret", "rm", "~rita/tracker")

	spec := c.shellJobSpec("own", "red", `echo "$KEY."; sleep 3600`)
	spec.Roles[0].Secrets = []*pb.SecretUse{{Name: "KEY", Secret: "tracker", Env: true, Show: true}}
	own := c.submitJob(rita, spec)
	check(c.waitForLogAs(rita, own, "."), "value-of-rita")

	spec = proto.CloneOf(spec)
	spec.Name = "given"
	spec.After = []*pb.Dependency{{Job: own, Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}}
	given := c.submitJob(rita, spec)
	checkRejected(rita, "gets no personal secrets", "give", given, "olga")
	check(set(rita, "first", "red/tracker"), "stored")
	check(set(olga, "value-of-red", "red/tracker"), "you replaced the value that rita set")
	checkRejected(rita, "can contain the personal secret tracker", "give", own, "olga")
	c.mustRunCLI(rita, "give", given, "olga")
	c.mustRunCLI(rita, "stop", own)
	check(c.waitForLogAs(olga, given, "."), "value-of-red")
	check(c.mustRunCLI(olga, "why", given), "warning: the job gets the queue's secret red/tracker instead of your personal secret tracker, "+
		"because another user wrote or transferred the job; to use personal secrets, submit the job yourself\n")
	for _, other := range []*loggedInUser{rita, nil} {
		if out := c.mustRunCLI(other, "why", given); strings.Contains(out, "personal") {
			t.Errorf("llmos why reveals a personal secret to another user:\n%s", out)
		}
	}

	c.mustRunCLI(olga, "run", "--again", own, "--name", "again")
	check(c.waitForLogAs(olga, "again-1", "."), "value-of-olga")

	c.mustRunCLI(rita, "secret", "rm", "--personal", "tracker")
	checkRejected(rita, "there is no secret", "secret", "rm", "--personal", "tracker")
	audit := c.mustRunCLI(nil, "audit", "--json")
	check(audit, "~rita")
	if strings.Contains(audit, "value-of") {
		t.Errorf("the audit log contains a secret's value:\n%s", audit)
	}
}
