package e2e

import (
	"fmt"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

func TestRollingMaintenanceStopsAtFailureAndContinues(t *testing.T) {
	skipIfShort(t)
	d := hookDir{t, t.TempDir()}
	check, reboot := d.script("check", `[ ! -e sick ] || { echo no driver; exit 1; }`), d.script("reboot", `echo $LLMOS_NODE_NAME >> reboots`)
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 3, Devices: "none", AgentArgs: func(i int) []string {
		if i == 0 {
			return []string{"--health-check", check, "--reboot-program", reboot, "--label", "rack=r7"}
		}
		return nil
	}}, testTimeout)
	first, second, third := c.Agents[0].Name, c.Agents[1].Name, c.Agents[2].Name
	maintain := func(wantCode int, wantText, args string) {
		t.Helper()
		if s := runCLI(t, c, strings.Fields("maintain "+args)...); s.code != wantCode || !strings.Contains(s.stderr, wantText) {
			t.Fatalf("llmos maintain %s returned %v, want exit code %d and %q", args, s, wantCode, wantText)
		}
	}
	maintain(6, fmt.Sprintf("no reboot program is configured on %s", second), "--name m0 --all --reboot")

	// The job never ends by itself, so it moves from node to node.
	mustRun(t, c, "drain", second, "--reason", "new fan")
	job := c.submit(c.newJobSpec("train", 1, 0))
	c.waitForRunning(job)
	upgrade := "--name m1 --all --stop-after 1ms -- " + d.script("upgrade", `echo $LLMOS_NODE_NAME >> upgrades; [ ! -e fail-$LLMOS_NODE_NAME ]`)
	d.create("fail-" + first)
	maintain(6, "maintenance m1 failed on node "+first+": the command failed: exit status 1", upgrade)
	c.WaitForOutput("maintenance m1 failed: the command failed: exit status 1", "nodes", first)
	d.remove("fail-" + first)
	maintain(6, "maintenance m1 skipped 1 node: "+second, upgrade)
	if nodes := mustRun(t, c, "nodes"); strings.Count(nodes, "drained since") != 1 || !strings.Contains(nodes, "new fan") {
		t.Errorf("llmos nodes printed:\n%swant only the operator's drain", nodes)
	}
	mustRun(t, c, "drain", second, "--undo")
	maintain(0, "maintenance m1 is complete on 3 nodes", upgrade)
	if got, want := d.read("upgrades"), strings.Join([]string{first, first, third, second, ""}, "\n"); got != want {
		t.Errorf("the command ran on:\n%swant:\n%s", got, want)
	}
	c.finishJob("train")
	c.waitForSuccess(job)

	// Each command waits for the other, so both nodes must be in maintenance at the same time.
	meet := d.script("meet", `echo >> met; until [ $(wc -l < met) = 2 ]; do sleep 0.05; done`)
	maintain(0, "is complete on 2 nodes", "--name m2 --parallel 2 "+second+" "+third+" -- "+meet)

	d.create("sick")
	maintain(6, "maintenance m3 failed on node "+first, "--name m3 --label rack=r7 --node-timeout 1s -- true")
	d.remove("sick")
	if !rig.CanReboot() {
		t.Skip("a simulated reboot requires a mount namespace")
	}
	var output strings.Builder
	cmd := c.Command(c.Ctx, "maintain", "--name", "m3", "--label", "rack=r7", "--reboot")
	cmd.Stderr = &output
	c.Must(cmd.Start())
	d.waitFor("reboots", first)
	c.Agents[0].Kill()
	c.Must(c.Agents[0].StartAfterReboot())
	if err := cmd.Wait(); err != nil || d.read("reboots") != first+"\n" || strings.Contains(mustRun(t, c, "nodes"), "drain") {
		t.Errorf("the reboot returned %v and printed:\n%swant one reboot and no drain", err, output.String())
	}
}
