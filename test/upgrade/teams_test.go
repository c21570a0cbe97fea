package upgrade

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// This file keeps the logins, keys and jobs of two teams in use during an upgrade.

// team is a queue with one member, who has an API key, a running job and a running service.
type team struct {
	c         *fixture.Cluster
	queue     string
	node      string // runs all tasks of the team
	clientDir string // holds the member's login
	key       string
	url       string // the service's URL at the gateway
	replicaID string
}

// startClusterForTeams starts a cluster with the queues red and blue. It also returns the gateway's address.
func startClusterForTeams(t *testing.T, cfg rig.Config) (c *fixture.Cluster, gateway string) {
	if os.Geteuid() != 0 {
		t.Skip("only a root agent runs the jobs of several teams")
	}
	cfg.Dir, gateway = t.TempDir(), fixture.FreeAddr(t)
	if err := os.Chmod(filepath.Dir(cfg.Dir), 0o755); err != nil { // the tasks' user must reach the agents' directories
		t.Fatal(err)
	}
	cfg.ServerArgs = func(int) []string { return []string{"--gateway", gateway} }
	cfg.AgentArgs = func(int) []string { return []string{"--user", "nobody"} }
	c = fixture.StartWithTimeout(t, cfg, upgradeTimeout)
	queues := filepath.Join(t.TempDir(), "queues.yaml")
	c.Must(os.WriteFile(queues, []byte("queues: [{name: default}, {name: red}, {name: blue}]"), 0o644))
	c.MustRun("queue", "apply", queues)
	return c, gateway
}

// startTeam creates a team whose job and service run on node.
func startTeam(c *fixture.Cluster, gateway, queue string, node *rig.Process) *team {
	m := &team{c: c, queue: queue, node: node.Name, clientDir: c.T.TempDir(), url: "http://" + gateway + "/services/web-" + queue + "/"}
	token := c.MustRun("token", "create", "--quiet", "--for", "member-"+queue, "--role", "member", "--queue", queue)
	m.mustRun("login", strings.TrimSpace(token), "--server", c.Servers[0].Addr)
	m.key = strings.TrimSpace(m.mustRun("key", "create", "--quiet", "--name", queue, "--queue", queue))
	m.submit("run", "--name", "job-"+queue, "--", "sleep", "100000")
	m.serve("exec python3 -m http.server $LLMOS_PORT_HTTP")
	m.replicaID = m.runningJob("web-" + queue).Replicas[0].JobId
	m.runningJob("job-" + queue)
	return m
}

// mustRun runs a CLI command with the member's login, and returns the standard output.
func (m *team) mustRun(args ...string) string {
	m.c.T.Helper()
	var stderr strings.Builder
	cmd := m.c.Command(m.c.Ctx, args...)
	cmd.Env = append(cmd.Env, "LLMOS_CLIENT_DIR="+m.clientDir)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		m.c.T.Fatalf("llmos %s failed for the member of %s: %v: %s%s", strings.Join(args, " "), m.queue, err, out, &stderr)
	}
	return string(out)
}

// submit runs llmos run or llmos serve with the team's queue and node.
func (m *team) submit(command string, args ...string) {
	m.c.T.Helper()
	common := []string{command, "--queue", m.queue, "--cpu", "10m", "--gpus", "0", "--workdir", "/", "--where", "node = " + m.node}
	m.mustRun(append(common, args...)...)
}

func (m *team) serve(script string) {
	m.c.T.Helper()
	m.submit("serve", "--name", "web-"+m.queue, "--", "sh", "-c", script)
}

func (m *team) runningJob(job string) *pb.JobView {
	return m.c.WaitForJob(job, "running", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_RUNNING })
}

// callService returns the status with which the gateway answers a request for the team's service.
func (m *team) callService(key string) (status int, err error) {
	req, err := http.NewRequestWithContext(m.c.Ctx, http.MethodGet, m.url, nil)
	m.c.Must(err)
	req.Header.Set("Authorization", "Bearer "+key)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode, err
}

func (m *team) waitForService() {
	m.c.T.Helper()
	wait.NoError(m.c.T, func() error {
		if status, err := m.callService(m.key); err != nil || status != http.StatusOK {
			return fmt.Errorf("GET %s returned status %d and error %v, want status 200", m.url, status, err)
		}
		return nil
	})
}

// checkIntact checks that the login and the key work, and that the job and the replica are in their first attempt.
// The key of the other team must not reach the service.
func (m *team) checkIntact(other *team) {
	m.c.T.Helper()
	m.waitForService()
	if status, err := m.callService(other.key); err != nil || status != http.StatusNotFound && status != http.StatusForbidden {
		m.c.T.Errorf("GET %s with the key of %s returned status %d and error %v, want a rejection", m.url, other.queue, status, err)
	}
	for _, id := range []string{"job-" + m.queue, m.replicaID} {
		if epoch := m.runningJob(id).Job.Epoch; epoch != 1 {
			m.c.T.Errorf("job %s is in attempt %d, want attempt 1", id, epoch)
		}
		m.mustRun("exec", "-n", id, "--", "true")
	}
}

// checkStartsNewWork runs a new job, and replaces the service's replica.
func (m *team) checkStartsNewWork() {
	m.c.T.Helper()
	m.submit("run", "--follow", "--", "true")
	m.serve("exec python3 -m http.server --bind $LLMOS_HOST $LLMOS_PORT_HTTP")
	m.c.WaitForJob(m.replicaID, "finished", func(v *pb.JobView) bool { return v.Job.FinishedMs > 0 })
	m.waitForService()
}
