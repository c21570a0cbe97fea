package e2e

import (
	"os/exec"
	"strings"
	"testing"

	"llmos/test/rig"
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
	if s := serve("chat", "2", "--stop-first", "--no-wait"); s.code != 0 || !strings.Contains(s.stderr, "warning: "+blocked) {
		t.Errorf("llmos serve --stop-first returned %v, want exit code 0 and the warning %q", s, blocked)
	}
	c.WaitForStdout("1 of 1 replica ready: replica chat-1_1 is pending", "why", "chat")
}
