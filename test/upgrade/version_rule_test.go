package upgrade

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/fsm"
	"llmos/proto/compat"
	"llmos/test/harness/fixture"
	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// TestUpgradeWaitsForReleasedAgentsAndServesReleasedClients upgrades a cluster with one server. The CLI and
// the gateway stay at the previous release throughout. Two teams keep their logins, API keys, jobs and services.
func TestUpgradeWaitsForReleasedAgentsAndServesReleasedClients(t *testing.T) {
	old, bin := binariesOfBase(t, isPreviousRelease)
	c, gateway := startClusterForTeams(t, rig.Config{Bin: old, Servers: 1, Agents: 2, Devices: "none", Timing: "fast",
		CopyBinaries: true, NoSharedDir: true})
	r := &rollingUpgrade{t: t, ctx: c.Ctx, c: c, current: filepath.Join(bin, "llmos"), upgraded: map[*rig.Process]bool{}}
	first, second := c.Agents[0], c.Agents[1]
	runOn := func(job string, node *rig.Process) {
		c.MustRun("run", "--name", job, "--cpu", "10m", "--where", "node = "+node.Name, "--workdir", "/", "--", "true")
	}
	red, blue := startTeam(c, gateway, "red", first), startTeam(c, gateway, "blue", second)
	c.MustRun("access", "close")
	checkTeams := func() {
		red.checkIntact(blue)
		blue.checkIntact(red)
	}

	r.restartWithBinary(c.Servers[0], r.current)
	blockers := fmt.Sprintf("%s, %s are running an agent older than llmos 0.%d", first.Name, second.Name, fsm.StateVersion)
	c.WaitForStdout(blockers, "upgrade")
	c.WaitForStdout(blockers, "status")
	runOn("before-finish", second)
	c.MustRun("wait", "before-finish")
	r.restartWithBinary(first, r.current)
	if _, err := c.Run(c.Ctx, "upgrade", "finish"); err == nil || !strings.Contains(err.Error(), ": "+second.Name+" is running an agent") {
		t.Errorf("llmos upgrade finish returned %v, want an error that names only %s", err, second.Name)
	}
	r.checkStateVersion(compat.PreviousRelease)
	checkTeams()
	r.restartWithBinary(second, r.current)
	c.WaitForStdout(fmt.Sprintf("state version %d, the newest", fsm.StateVersion), "upgrade")
	c.MustRun("upgrade", "finish")
	c.WaitForStdout("on\n", "config", "get", "security.multi_team")
	checkTeams()
	red.checkStartsNewWork()

	late, err := c.AddAgent(c.Ctx, 2) // runs the released binary
	c.Must(err)
	c.WaitForStdout(fmt.Sprintf("%s: not accepting new tasks: the agent is older than llmos 0.%d", late.Name, fsm.StateVersion), "nodes")
	runOn("after-finish", late)
	c.WaitForStdout(late.Name+" is running an outdated agent", "why", "after-finish")
	r.restartWithBinary(late, r.current)
	c.MustRun("wait", "after-finish")

	checkGatewayListsService(t, c)
}

// checkGatewayListsService checks that a standalone gateway of the cluster's CLI binary receives routes.
func checkGatewayListsService(t *testing.T, c *fixture.Cluster) {
	c.MustRun("serve", "--name", "files", "--gpus", "0", "--workdir", "/", "--", "sh", "-c", "exec python3 -m http.server $LLMOS_PORT_HTTP")
	key := strings.TrimSpace(c.MustRun("key", "create", "--quiet", "--name", "released"))
	addr := fixture.FreeAddr(t)
	startGateway(t, c, addr, t.Output())
	wait.NoError(t, func() error {
		req, err := http.NewRequestWithContext(c.Ctx, http.MethodGet, "http://"+addr+"/v1/models", nil)
		c.Must(err)
		req.Header.Set("Authorization", "Bearer "+key)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if body, _ := io.ReadAll(resp.Body); !strings.Contains(string(body), `"files"`) {
			return fmt.Errorf("GET /v1/models returned %s, want the service files", body)
		}
		return nil
	})
}

func TestClientAndGatewayBeforeThePreviousReleaseAreRejected(t *testing.T) {
	old, bin := binariesOfBase(t, func(base release) bool {
		return base.StateVersion < compat.PreviousRelease && base.Commit != releases.First().Commit // the first release sends no version
	})
	c := fixture.Start(t, rig.Config{Bin: bin, Servers: 1, Devices: "none", Timing: "fast", NoSharedDir: true})
	c.Bin = old
	want := fmt.Sprintf("this client or gateway is older than llmos 0.%d", compat.PreviousRelease)
	const exitOutdated = 78
	_, err := c.Run(c.Ctx, "ps")
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != exitOutdated || !strings.Contains(err.Error(), want) {
		t.Errorf("llmos ps returned %v, want exit code %d and %q", err, exitOutdated, want)
	}

	log, err := os.Create(filepath.Join(t.TempDir(), "gateway.log"))
	c.Must(err)
	defer log.Close()
	startGateway(t, c, fixture.FreeAddr(t), log)
	wait.NoError(t, func() error {
		if text, _ := os.ReadFile(log.Name()); !strings.Contains(string(text), want) {
			return fmt.Errorf("the gateway logged %q, want %q", text, want)
		}
		return nil
	})
}

// isPreviousRelease reports whether the processes of base can share a cluster with the current ones.
func isPreviousRelease(base release) bool { return base.StateVersion == compat.PreviousRelease }

// binariesOfBase returns the directories of the base release's binaries and of the current binaries. It skips
// the test unless the test applies to the base release.
func binariesOfBase(t *testing.T, applies func(base release) bool) (old, current string) {
	t.Helper()
	if os.Getenv(upgradeEnv) == "" {
		t.Skip("make e2e-upgrade builds the released binary and runs this test")
	}
	base := baseRelease(t)
	if !applies(base) {
		t.Skipf("the test does not apply to BASE=%s", base.Commit)
	}
	current, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	return buildRelease(t.Context(), t, base), current
}

// startGateway runs a standalone gateway until the end of the test.
func startGateway(t *testing.T, c *fixture.Cluster, addr string, log io.Writer) {
	gateway := c.Command(t.Context(), "gateway", "--listen", addr)
	gateway.Stderr = log
	c.Must(gateway.Start())
	t.Cleanup(func() { _ = gateway.Wait() }) // the end of the test kills the gateway
}
