package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// writeTokenFile writes text to a new private file and returns the file's path.
func writeTokenFile(t *testing.T, text string) (filePath string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// joinAgent starts another agent with extra arguments, and waits until its node is ready.
func joinAgent(t *testing.T, c *testCluster, args ...string) *rig.Process {
	t.Helper()
	p, err := c.NewAgent(len(c.Agents))
	if err != nil {
		t.Fatal(err)
	}
	c.Agents = append(c.Agents, p)
	startAgent(t, c, p, args...)
	return p
}

func startAgent(t *testing.T, c *testCluster, p *rig.Process, args ...string) {
	t.Helper()
	if err := p.StartWith(append(args, "--join", c.ServerAddrs())...); err != nil {
		t.Fatal(err)
	}
	c.WaitForStdout(" ready", "nodes", p.Name)
}

func TestJoinTokenIsNotVisibleInProcessList(t *testing.T) {
	c := startCluster(t, 1, 0, "1xH100-80GB")
	token := strings.TrimSpace(mustRun(t, c, "token", "create", "--reusable", "--quiet"))
	secret := token[strings.LastIndexByte(token, '.')+1:]
	for _, form := range []struct {
		name, variable, value string
		args                  []string
	}{
		{"two arguments", "SUDO_COMMAND", "llmos agent --token " + token + " --user train", []string{"--token", token}},
		{"one argument", "AGENT_TOKEN", token, []string{"--token=" + token}},
		{"environment", "LLMOS_TOKEN", token, nil},
	} {
		p, err := c.NewAgent(len(c.Agents))
		if err != nil {
			t.Fatal(err)
		}
		c.Agents = append(c.Agents, p)
		t.Setenv(form.variable, form.value)
		if err := p.StartWith(append(form.args, "--join", c.ServerAddrs())...); err != nil {
			t.Fatal(err)
		}
		t.Setenv(form.variable, "")
		c.WaitForStdout(" ready", "nodes", p.Name)
		mustRun(t, c, "run", "--name", p.Name, "--where", "node = "+p.Name, "--", "sh", "-c", "env; echo started; sleep 600")
		c.WaitForLog(p.Name, "started")
		files := []string{p.LogFile, filepath.Join(p.DataDir, "config.yaml")}
		for _, pid := range append(p.Children(), p.Pid()) {
			files = append(files, fmt.Sprintf("/proc/%d/cmdline", pid), fmt.Sprintf("/proc/%d/environ", pid))
		}
		for _, file := range files {
			if text, _ := os.ReadFile(file); strings.Contains(string(text), secret) { // a child may have exited
				t.Errorf("%s: %s contains the token, want no token", form.name, file)
			}
		}
		if strings.Contains(mustRun(t, c, "logs", p.Name), secret) {
			t.Errorf("%s: the task's environment contains the token, want no token", form.name)
		}
	}
}

func TestTokenFileIsNeededOnlyToJoin(t *testing.T) {
	c := startCluster(t, 1, 0, "1xH100-80GB")
	missing := filepath.Join(t.TempDir(), "missing")
	for _, daemon := range []string{"agent", "server"} {
		checkRejected(t, c, "cannot read the token file "+missing+": no such file or directory", daemon, "--data-dir", t.TempDir(), "--join", c.ServerAddrs(), "--token-file", missing)
		checkRejected(t, c, "--token and --token-file cannot be used together", daemon, "--data-dir", t.TempDir(), "--token", "x", "--token-file", missing)
	}
	file := writeTokenFile(t, "\ufeff"+strings.TrimSpace(mustRun(t, c, "token", "create", "--quiet"))+"\r\n")
	p := joinAgent(t, c, "--token-file", file)
	p.Kill()
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	startAgent(t, c, p, "--token-file", file)
	checkJobRuns(t, c, "restarted")
}

func TestLimitedNodeServesOnlyItsQueues(t *testing.T) {
	c := startCluster(t, 1, 0, "1xH100-80GB")
	mustRun(t, c, "queue", "apply", writeJobFile(t, "queues: [{name: red}, {name: red/small}, {name: redder}, {name: green}]\n"))
	checkRejected(t, c, `invalid queue name ""`, "token", "create", "--queue", "")
	checkRejected(t, c, `invalid queue name "/"`, "token", "create", "--queue", "/")
	token := mustRun(t, c, "token", "create", "--reusable", "--queue", "red", "--queue", "green", "--quiet")
	if out := mustRun(t, c, "token", "ls"); !strings.Contains(out, "green,red") {
		t.Errorf("llmos token ls printed %q, want the limit green,red", out)
	}
	limited := joinAgent(t, c, "--token-file", writeTokenFile(t, token))
	var listed struct {
		Nodes []struct {
			Node struct {
				ID     string
				Queues []string
			}
		}
	}
	if err := json.Unmarshal([]byte(mustRun(t, c, "nodes", "-o", "json")), &listed); err != nil {
		t.Fatal(err)
	}
	node := listed.Nodes[0].Node
	if !slices.Equal(node.Queues, []string{"green", "red"}) {
		t.Errorf("llmos nodes -o json has the queues %q, want green and red", node.Queues)
	}
	if out, want := mustRun(t, c, "nodes", limited.Name), "their child queues: green, red"; !strings.Contains(out, want) {
		t.Errorf("llmos nodes printed %q, want %q", out, want)
	}

	mustRun(t, c, "run", "--name", "other", "--queue", "redder", "--", "true")
	mustRun(t, c, "run", "--wait", "--queue", "red/small", "--", "true")
	if out, want := mustRun(t, c, "why", "other"), "the join token allows queue redder (node "+limited.Name+" is limited to green, red)"; !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
		t.Errorf("llmos why printed %q, want %q", out, want)
	}
	checkRejected(t, c, "every available node is limited to other queues", "data", "push", "--as-queue", "red", "--queue", "redder", writeTokenFile(t, "early"), "early")

	joinAgent(t, c, "--token", strings.TrimSpace(mustRun(t, c, "token", "create", "--queue", "redder", "--quiet")))
	mustRun(t, c, "wait", "other")
	mustRun(t, c, "data", "push", "--queue", "redder", writeTokenFile(t, "theirs"), "theirs")
	joinAgent(t, c, "--token", strings.TrimSpace(mustRun(t, c, "token", "create", "--quiet")))
	mustRun(t, c, "data", "push", "--queue", "redder", "--copies", "3", writeTokenFile(t, "more"), "more")
	mustRun(t, c, "data", "push", "--queue", "red", writeTokenFile(t, "ours"), "ours")
	api, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()
	holders := func(name, queue string) []string {
		resp, err := api.ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{Name: name, AsQueue: queue})
		if err != nil {
			t.Fatal(err)
		}
		return resp.Artifacts[0].Versions[0].NodeIds
	}
	wait.For(t, "two copies of each artifact", func() bool {
		return len(holders("theirs", "redder")) >= 2 && len(holders("more", "redder")) >= 2 && len(holders("ours", "red")) >= 2
	})
	for _, name := range []string{"theirs", "more"} {
		if got := holders(name, "redder"); slices.Contains(got, node.ID) {
			t.Errorf("artifact %s is on the nodes %q, want no copy on the limited node %s", name, got, node.ID)
		}
	}
	mustRun(t, c, "run", "--name", "saver", "--queue", "redder", "--workdir", t.TempDir(), "--checkpoint-path", "saves", "--", "sh", "-c", "mkdir -p saves/step-1 && echo weights > saves/step-1/model && echo step-1 > saves/latest; sleep 600")
	var copies []string
	wait.For(t, "two copies of the checkpoint", func() bool {
		resp, err := api.ListCheckpoints(c.Ctx, &pb.ListCheckpointsRequest{JobId: "saver"})
		if err != nil {
			t.Fatal(err)
		}
		for _, step := range resp.Checkpoints {
			copies = step.Ranks[0].NodeIds
		}
		return len(copies) >= 2
	})
	if slices.Contains(copies, node.ID) {
		t.Errorf("the checkpoint is on the nodes %q, want no copy on the limited node %s", copies, node.ID)
	}
	if out := mustRun(t, c, "status"); strings.Contains(out, "under-replicated") {
		t.Errorf("llmos status printed %q, want no under-replicated data", out)
	}
}
