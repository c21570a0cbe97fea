package e2e

import (
	"os/exec"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

func TestStopFirstKeepsReplicaIfUpdateCannotStart(t *testing.T) {
	skipIfShort(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's model server needs python3")
	}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "2xH100-80GB"}, testTimeout)
	serve := func(name, gpus string, flags ...string) commandResult {
		args := append([]string{"serve", "--name", name, "--gpus", gpus, "--env", "WORD=one", "--cpu", "100m", "--memory", "64Mi", "--workdir", "/"}, flags...)
		return runCLI(t, c, append(args, "--", "python3", "-c", echoServerProgram)...)
	}
	for _, name := range []string{"chat", "other"} {
		if s := serve(name, "1"); s.code != 0 {
			t.Fatalf("llmos returned %v, want exit code 0", s)
		}
	}
	const blocked = "the new replica of chat-1 cannot start, even if the current replica stops first: "
	for gpus, cause := range map[string]string{"3": "needs 3 GPUs, but the largest node has 2", "2": "needs resources in use by other-1"} {
		if s := serve("chat", gpus); s.code == 0 || !strings.Contains(s.stderr, blocked+cause) || strings.Contains(s.stderr, "--stop-first") {
			t.Errorf("llmos serve with %s GPUs returned %v, want a failure with %q and no hint about --stop-first", gpus, s, blocked+cause)
		}
	}
	const warning = "warning: the new replica of chat-1 cannot start, even if the current replicas stop first: "
	if s := serve("chat", "2", "--stop-first", "--no-wait"); s.code != 0 || !strings.Contains(s.stderr, warning) {
		t.Errorf("llmos serve --stop-first returned %v, want exit code 0 and the warning %q", s, warning)
	}
	c.WaitForStdout("1 of 1 replica ready: replica chat-1_1 is pending", "why", "chat")
}

func TestUpdateWithoutCapacityIsReportedAtSubmission(t *testing.T) {
	skipIfShort(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's model server needs python3")
	}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "2xH100-80GB"}, testTimeout)
	// serve deploys a service and requires the given warning.
	serve := func(flags, warning string) {
		t.Helper()
		args := strings.Fields("serve --env WORD=one --cpu 100m --memory 64Mi --workdir / " + flags)
		s := runCLI(t, c, append(args, "--", "python3", "-c", echoServerProgram)...)
		if s.code != 0 || !strings.Contains(s.stderr, warning) {
			t.Fatalf("llmos serve %s returned %v, want exit code 0 and the warning %q", flags, s, warning)
		}
	}
	serve("--name chat --replicas 2 --gpus 1", "")
	serve("--name chat --gpus 2 --no-wait", "the update of chat-1 cannot proceed without downtime, "+
		"because the new replica fits only after all current replicas stop; "+
		"free more capacity, or to accept the downtime, run: llmos serve ")
	c.WaitForStdout("2 of 2 replicas ready: replica chat-1_2 is pending", "why", "chat")
	serve("--name chat --gpus 2 --stop-first", "the update is complete, but only 1 of 2 replicas are ready")

	serve("--name idle --replicas 0..1 --gpus 1", "")
	serve("--name idle --gpus 2", "is untested until a replica can start: ")
}

func TestLossOfReplicasIsReportedBeforehand(t *testing.T) {
	skipIfShort(t)
	t.Parallel() // the test mostly waits for the rollout's timers
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's model server needs python3")
	}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 2, Devices: "1xH100-80GB"}, testTimeout)
	w := newHTTPAPIClient(t, c, c.Servers[0].Addr)
	node := c.Agents[0].Name
	serve := func(flags string) []string {
		args := strings.Fields("serve --name chat --replicas 2 --gpus 1 --cpu 100m --memory 64Mi --workdir / " + flags)
		return append(args, "--", "python3", "-c", echoServerProgram)
	}
	c.MustRun(serve("--env WORD=one")...)

	const drainCost = "the drain leaves service chat-1 with 1 of 2 replicas"
	w.requireText(w.call(409, "POST", "/nodes/"+node+":drain", `{"stop_after_ms": -1, "protect_services": true}`), drainCost)
	prompt := c.startOnTerminal("drain", node, "--now")
	prompt.waitForOutput("Continue?")
	prompt.write("n\n")
	prompt.waitForOutput("was cancelled")
	confirmed := c.startOnTerminal("drain", node, "--stop-after", "1h", "--yes")
	confirmed.waitForOutput("no longer accepts")
	w.requireText(confirmed.output, drainCost)
	w.requireText(w.call(200, "POST", "/nodes/"+node+":drain", `{"stop_after_ms": 3600000}`), drainCost)
	c.MustRun("drain", node, "--undo")
	c.MustRun("drain", node)

	updateCost := "the update would leave chat-1 with 1 of 2 replicas (node " + node + " is drained"
	if s := runCLI(t, c, serve("--env WORD=two")...); s.code == 0 || !strings.Contains(s.stderr, updateCost) {
		t.Fatalf("llmos serve returned %v, want a failure with %q", s, updateCost)
	}
	const file = "name: chat\ncommand: sleep 600\nresources: {gpus: 1, cpu: 100m}\nservice: {replicas: 2}"
	w.requireText(w.call(409, "POST", "/jobs?update", file), `"field":"allow_fewer_replicas"`)
	w.requireText(c.MustRun(serve("--env WORD=one")...), "is ready: revision 1, 2 replicas")
	w.requireText(w.call(200, "POST", "/jobs?update&allow_fewer_replicas", file), updateCost)
	w.call(200, "POST", "/jobs/chat:rollback", `{"allow_fewer_replicas": true}`)
	w.requireText(w.call(200, "GET", "/jobs/chat", ""), `"allow_fewer_replicas":true`)
	w.requireText(c.MustRun(serve("--env WORD=two --allow-fewer-replicas")...), "is ready: revision 4, 1 of 2 replicas")
}
