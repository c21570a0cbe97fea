package cgroup

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestBaseCgroupDependsOnSystemdDelegation(t *testing.T) {
	for _, c := range []struct {
		own       string
		delegated []string
		want      string
		moves     bool
	}{
		{"/", nil, "llmos", false},
		{"/system.slice/llmos-agent.service", []string{"/system.slice/llmos-agent.service"}, "llmos", false}, // The service's own cgroup is not used, because systemd cannot restart a service whose cgroup has controllers enabled.
		{"/system.slice/llmos-agent.service/agent", []string{"/system.slice/llmos-agent.service"}, "system.slice/llmos-agent.service/llmos", false},
		{"/system.slice/llmos-agent.service/agent", nil, "llmos", false},
		{"/user.slice/user-1000.slice/user@1000.service/app.slice/run-7.scope", []string{"/user.slice/user-1000.slice/user@1000.service/app.slice/run-7.scope"},
			"user.slice/user-1000.slice/user@1000.service/app.slice/run-7.scope/llmos", true},
		{"/user.slice/session-3.scope", nil, "llmos", false},
	} {
		base, moves := chooseBaseGroup(c.own, func(group string) bool { return slices.Contains(c.delegated, group) })
		if base != c.want || moves != c.moves {
			t.Errorf("chooseBaseGroup(%s) = %s, %v; want %s, %v", c.own, base, moves, c.want, c.moves)
		}
	}
}

// The agent's cgroups above the tasks get a CPU weight that matches the whole machine. Cgroups that
// belong to other services keep their weight.
func TestCPUWeightIsRaisedOnlyForAgentCgroups(t *testing.T) {
	for _, c := range []struct{ name, raised string }{
		{"llmos/n-1/slot", "llmos llmos/n-1"},
		{"system.slice/agent.service/llmos/n-1/slot", "system.slice/agent.service system.slice/agent.service/llmos system.slice/agent.service/llmos/n-1"},
	} {
		mount := t.TempDir()
		var groups []string
		for dir := c.name; dir != "."; dir = filepath.Dir(dir) {
			groups = append(groups, dir)
		}
		slices.Reverse(groups)
		for _, dir := range groups {
			if err := os.Mkdir(filepath.Join(mount, dir), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(mount, dir, "cpu.weight"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		raiseParentCPUWeights(mount, c.name)
		var raised []string
		for _, dir := range groups {
			if data, err := os.ReadFile(filepath.Join(mount, dir, "cpu.weight")); err != nil || len(data) > 0 {
				raised = append(raised, dir)
			}
		}
		if got := strings.Join(raised, " "); got != c.raised {
			t.Errorf("%s: the CPU weight was raised for %q, want %q", c.name, got, c.raised)
		}
	}
}
