//go:build linux

package systemd

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// settingValues returns all values of a setting in a unit file.
func settingValues(t *testing.T, unit, key string) (all []string) {
	t.Helper()
	text, err := Units.ReadFile(unit)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, key+"="); ok {
			all = append(all, strings.TrimSpace(value))
		}
	}
	return all
}

const leaveUnit = "llmos-agent-leave.service"

func TestLeaveUnitStartsWithAgentAndStopsBeforeIt(t *testing.T) {
	settingContains := func(unit, key, want string) bool {
		return slices.Contains(strings.Fields(strings.Join(settingValues(t, unit, key), " ")), want)
	}
	if !settingContains("llmos-agent.service", "Wants", leaveUnit) {
		t.Errorf("the agent's unit does not start %s", leaveUnit)
	}
	for _, unit := range []string{"llmos-agent.service", "llmos-server.service", "network-online.target"} {
		if !settingContains(leaveUnit, "After", unit) {
			t.Errorf("%s is not ordered after %s", leaveUnit, unit)
		}
	}
}

// TestLeaveUnitDrainsOnlyAtShutdown runs the unit's ExecStop command with mocks of systemctl and llmos.
func TestLeaveUnitDrainsOnlyAtShutdown(t *testing.T) {
	const drains = "agent leave --data-dir /var/lib/llmos/agent --deadline 90s\n"
	for state, want := range map[string]string{"stopping": drains, "running": "", "degraded": "", "starting": ""} {
		dir := t.TempDir()
		for name, script := range map[string]string{"systemctl": "echo " + state + "; test " + state + " = running", "llmos": `echo "$@"`} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		// A shell splits and expands this command line as systemd does, except for "$$".
		line := strings.NewReplacer("$$", "$", "/usr/local/bin", dir).Replace(settingValues(t, leaveUnit, "ExecStop")[0])
		cmd := exec.Command("/bin/sh", "-c", line)
		cmd.Env = append(settingValues(t, leaveUnit, "Environment"), "PATH="+dir)
		if out, err := cmd.CombinedOutput(); err != nil || string(out) != want {
			t.Errorf("system state %s: got %q, %v; want %q", state, out, err, want)
		}
	}
}

// A server reports readiness only when it knows a leader. With a start timeout, systemd would keep
// restarting a server that waits for a quorum.
func TestServerUnitHasNoStartTimeout(t *testing.T) {
	unit, err := Units.ReadFile("llmos-server.service")
	if err != nil {
		t.Fatal(err)
	}
	if _, service, _ := strings.Cut(string(unit), "[Service]"); !strings.Contains(service, "\nTimeoutStartSec=infinity\n") {
		t.Errorf("the unit does not disable the start timeout:\n%s", unit)
	}
}
