package e2e

import (
	"context"
	"os/exec"
	"strings"
	"testing"

	"llmos/test/rig"
)

func TestStopFirstKeepsReplicaIfUpdateCannotStart(t *testing.T) {
	slow(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's model server needs python3")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	c, err := rig.Start(ctx, rig.Config{Bin: bin, Dir: t.TempDir(), Servers: 1, Agents: 1, Devices: "2xH100-80GB", Timing: "fast"})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	serve := func(name, gpus string, flags ...string) said {
		args := append([]string{"serve", "--name", name, "--gpus", gpus, "--env", "WORD=one", "--cpu", "100m", "--memory", "64Mi", "--workdir", "/"}, flags...)
		return llmos(t, c, append(args, "--", "python3", "-c", echo)...)
	}
	for _, name := range []string{"chat", "other"} {
		if s := serve(name, "1"); s.code != 0 {
			t.Fatal(s.out, s.err)
		}
	}
	const blocked = "the new replica of chat-1 cannot start, even if the current replica stops first: "
	for gpus, cause := range map[string]string{"3": "needs 3 GPUs, but the largest node has 2", "2": "needs resources in use by other-1"} {
		if s := serve("chat", gpus); s.code == 0 || !strings.Contains(s.err, blocked+cause) || strings.Contains(s.err, "--stop-first") {
			t.Errorf("%s GPUs: exit code %d: %s", gpus, s.code, s.err)
		}
	}
	if s := serve("chat", "2", "--stop-first", "--no-wait"); s.code != 0 || !strings.Contains(s.err, "warning: "+blocked) {
		t.Errorf("with --stop-first: exit code %d: %s", s.code, s.err)
	}
	waitFor(t, "a pending new replica next to the ready old replica", func() bool {
		return strings.Contains(llmos(t, c, "why", "chat").out, "1 of 1 replica ready: replica chat-1_1 is pending")
	})
}
