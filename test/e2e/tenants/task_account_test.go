package tenants

import (
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

func TestTaskOfAdministratorKeepsItsAccountAndQueue(t *testing.T) {
	c := startSlurmCluster(t)
	for name, account := range map[string]string{"driver": "", "peer": "nobody", "private": "daemon"} {
		spec := c.shellJobSpec(name, "red", "echo ready; sleep 3600")
		spec.May = []string{"manage"}
		spec.Roles[0].User = account
		spec.Roles[0].Resources.MemoryBytes = 256 << 20
		if name == "driver" {
			other := c.shellJobSpec("", "", "sleep 3600").Roles[0]
			other.Name = "other"
			other.User = "daemon"
			spec.Roles = append(spec.Roles, other)
		}
		id := c.submitJob(&loggedInUser{name: "admin", api: c.admin}, spec)
		c.WaitForLog(id, "ready")
	}
	for command, want := range map[string]string{
		"exec peer -- id -un":         "nobody",
		"exec private -- id -un":      "llmos: there is no job \"private\"\nhint: to list the jobs, run: llmos ps --all",
		"exec driver.1 -- id -un":     "llmos: a task that runs as \"nobody\" cannot access a task that runs as \"daemon\"\nhint: run the command with your own login",
		"run --store /srv/x -- true":  "llmos: store: a task can choose only the store of its own job, because the nodes write to the store as root\nhint: submit the job without store, or ask a cluster operator to set store for queue red",
		"update peer --queue blue":    "llmos: queue: a task cannot move a job to another queue\nhint: move the job with your own login",
		"sbatch --uid=root --wrap id": `sbatch: error: Batch job submission failed: a job that is submitted by a task must run as the same user as the task, not as "root" (hint: omit --uid)`,
	} {
		got, _ := c.runCLI(nil, "exec", "driver", "--", "sh", "-c", "cd /; $LLMOS_PROGRAM "+command)
		if strings.TrimSpace(got) != want {
			t.Errorf("llmos %s in the task printed\n%s\nwant\n%s", command, got, want)
		}
	}
}

func TestTaskCannotBecomeRootThroughDefaultUserOfNode(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	accounts := []string{"nobody", "root"}
	c := fixture.Start(t, rig.Config{Dir: traversableTempDir(t), Servers: 1, Agents: 2, AgentArgs: func(i int) []string {
		return []string{"--user", accounts[i%2], "--label", "account=" + accounts[i%2]}
	}})
	c.MustRun("run", "--name", "private", "--where", "account=root", "--workdir", "/", "--wait", "--", "true")
	// Twenty rejections also show that the agent's proxy loses no error.
	const script = `$LLMOS_PROGRAM run --name child --where account=root -- id
for i in $(seq 20); do $LLMOS_PROGRAM logs private 2>&1; done | grep -c 'there is no job' | sed 's/^/hidden=/'`
	c.MustRun("run", "--name", "driver", "--where", "account=nobody", "--workdir", "/", "--may", "manage", "--wait", "--", "sh", "-c", script)
	c.WaitForLog("driver-1", "hidden=20")
	c.WaitForOutput("the task that submitted the job does not run as root", "why", "child-1")
}
